package drbd

import (
	"context"
	"fmt"
	"os"
	"strings"

	"github.com/coreos/go-systemd/v22/dbus"
	"github.com/coreos/go-systemd/v22/unit"
)

// helperUnitEnv names the template of the systemd unit that sets DRBD's helper. lunard.service sets
// it, because its sandbox may neither load modules nor change their parameters.
const helperUnitEnv = "LUNAR_DRBD_HELPER_UNIT"

func sandboxed() bool { return os.Getenv(helperUnitEnv) != "" }

// helperUnit returns the unit that makes path the helper.
func helperUnit(path string) string {
	return strings.Replace(os.Getenv(helperUnitEnv), "@.", "@"+unit.UnitNamePathEscape(path)+".", 1)
}

// runUnit starts a unit of the type oneshot and waits for its end.
func runUnit(ctx context.Context, name string) error {
	bus, err := dbus.NewSystemdConnectionContext(ctx)
	if err != nil {
		return fmt.Errorf("start %s: %w", name, err)
	}
	defer bus.Close()
	done := make(chan string, 1)
	if _, err := bus.StartUnitContext(ctx, name, "fail", done); err != nil {
		return fmt.Errorf("start %s: %w", name, err)
	}
	select {
	case result := <-done:
		if result != "done" {
			return fmt.Errorf("the start of %s ended as %q: see its journal", name, result)
		}
		return nil
	case <-ctx.Done():
		return fmt.Errorf("start %s: %w", name, ctx.Err())
	}
}
