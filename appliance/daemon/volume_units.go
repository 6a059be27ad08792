package daemon

import (
	"context"
	"log/slog"
	"os"
	"strings"
	"time"

	"github.com/coreos/go-systemd/v22/dbus"

	"lunar/appliance/api"
	"lunar/appliance/service/volumeops"
	"lunar/internal/clock"
)

// volumeUnitEnv is the environment variable that names the template of the volumes' systemd units,
// which show them and take them online and offline. Only the packaged lunard.service sets it, so a
// lunard started by hand touches no units.
const volumeUnitEnv = "LUNAR_VOLUME_UNIT"

// unitLimit bounds a call to systemd.
const unitLimit = 5 * time.Second

// volumeUnits starts the systemd unit of each volume that comes online on this node. The units stop
// by themselves.
type volumeUnits struct {
	template string // with an empty instance: lunar-volume@.service
	log      *slog.Logger
	start    func(ctx context.Context, unit string) error
	started  map[string]bool // by the volume's name, while it is online
}

func newVolumeUnits(log *slog.Logger) *volumeUnits {
	return &volumeUnits{template: os.Getenv(volumeUnitEnv), log: log, start: startUnit, started: map[string]bool{}}
}

// run polls the volumes until ctx ends. It returns at once if no template is set.
func (u *volumeUnits) run(ctx context.Context, lines func() []api.VolumeLine) {
	if u.template == "" {
		return
	}
	for range clock.NowAndTicks(ctx, statusInterval) {
		u.startNew(ctx, lines())
	}
}

// startNew starts the units of the volumes that came online since the last call. If systemd does
// not answer in time, the next call asks again. A refusal is final: a volume works without its unit.
func (u *volumeUnits) startNew(ctx context.Context, lines []api.VolumeLine) {
	present := map[string]bool{}
	for i := range lines {
		l := &lines[i]
		if l.End != "" || l.State == api.StateAbsent && !u.started[l.Volume] {
			continue
		}
		// The unit fails if the first coordinator is late, so it is started when there is one.
		if l.State != api.StateAbsent && l.Epoch == 0 {
			continue
		}
		present[l.Volume] = true
		if u.started[l.Volume] {
			continue
		}
		limited, cancel := context.WithTimeout(ctx, unitLimit)
		if err := u.start(limited, unitOf(u.template, l.Volume)); err != nil {
			u.log.Warn("cannot start a volume's systemd unit", "volume", l.Volume, "error", err)
			present[l.Volume] = limited.Err() == nil
		}
		cancel()
	}
	u.started = present
}

// unitOf returns the name of a volume's unit. Volume names need no escaping.
func unitOf(template, volume string) string {
	return strings.Replace(template, "@.", "@"+volume+".", 1)
}

// startUnit queues a start job. It does not wait for it, because the unit waits for lunard.
func startUnit(ctx context.Context, unit string) error {
	bus, err := dbus.NewSystemdConnectionContext(ctx)
	if err != nil {
		return err
	}
	defer bus.Close()
	_, err = bus.StartUnitContext(ctx, unit, "fail", nil) // a stop that is under way wins
	return err
}

// unitAwaiter makes the calls that bring a volume online wait until its unit is active, because
// `systemctl stop` has no effect on an inactive unit.
type unitAwaiter struct{ *volumeops.Service }

// AddVolume implements server.VolumeStarter.
func (u unitAwaiter) AddVolume(ctx context.Context, r api.AddVolume) (api.Volume, error) {
	v, err := u.Service.AddVolume(ctx, r)
	if err == nil {
		awaitUnit(ctx, v.Name, false)
	}
	return v, err
}

// OnlineVolume implements server.VolumeStarter.
func (u unitAwaiter) OnlineVolume(ctx context.Context, name string) (api.Volume, error) {
	v, err := u.Service.OnlineVolume(ctx, name)
	if err == nil {
		awaitUnit(ctx, v.Name, true)
	}
	return v, err
}

// awaitUnit starts a volume's unit and waits up to unitLimit for it. It ignores failures, which
// volumeUnits logs. If the unit itself may be the caller, it does not wait for one that is already
// starting.
func awaitUnit(ctx context.Context, volume string, mayBeCaller bool) {
	unit := unitOf(os.Getenv(volumeUnitEnv), volume)
	if unit == "" {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, unitLimit)
	defer cancel()
	bus, err := dbus.NewSystemdConnectionContext(ctx)
	if err != nil {
		return
	}
	defer bus.Close()
	state, err := bus.GetUnitPropertyContext(ctx, unit, "ActiveState")
	if err != nil || mayBeCaller && state.Value.Value() == "activating" {
		return
	}
	done := make(chan string, 1)
	if _, err := bus.StartUnitContext(ctx, unit, "fail", done); err == nil {
		select {
		case <-done:
		case <-ctx.Done():
		}
	}
}
