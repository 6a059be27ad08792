package daemon

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	systemd "github.com/coreos/go-systemd/v22/daemon"

	"lunar/internal/clock"
)

// systemdNotifier sends sd_notify messages. Without NOTIFY_SOCKET it does nothing.
type systemdNotifier struct{ log *slog.Logger }

func (n systemdNotifier) send(state string) {
	if _, err := systemd.SdNotify(false, state); err != nil {
		n.log.Warn("systemd was not notified", "error", err)
	}
}

func (n systemdNotifier) status(format string, args ...any) {
	n.send("STATUS=" + fmt.Sprintf(format, args...))
}

// feedWatchdog pings systemd's watchdog each time that alive succeeds, until ctx ends.
func (n systemdNotifier) feedWatchdog(ctx context.Context, alive func(ctx context.Context, within time.Duration) error) {
	interval, err := systemd.SdWatchdogEnabled(false)
	if err != nil || interval <= 0 {
		return
	}
	for range clock.NowAndTicks(ctx, interval/3) {
		if err := alive(ctx, interval/3); err == nil {
			n.send(systemd.SdNotifyWatchdog)
		} else if ctx.Err() == nil {
			n.log.Error("health check failed; the systemd watchdog was not notified", "error", err)
		}
	}
}

// checkAlive checks that every lane runs callbacks and that the volume and export tables can be
// locked. I/O needs both, so systemd restarts the daemon if it keeps failing. It tests nothing that
// may wait for a disk or another node.
func (d *Daemon) checkAlive(ctx context.Context, within time.Duration) error {
	if err := pingLanes(ctx, d.engine, within); err != nil {
		return err
	}
	if end := time.Now().Add(within); d.parts.volumes.Responsive(ctx, within) && d.parts.exports.Responsive(ctx, time.Until(end)) {
		return nil
	}
	return fmt.Errorf("the node's state has been locked for more than %v", within)
}
