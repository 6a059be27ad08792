package daemon

import (
	"context"
	"os"
	"sync"
	"sync/atomic"

	"github.com/coreos/go-systemd/v22/dbus"

	"lunar/appliance/api"
)

// selfStopper implements clusterops.Stopper. Under the packaged unit it asks systemd, because the socket unit would
// start a lunard that merely exits again at the next connection of a host.
type selfStopper struct {
	packaged  bool
	requested chan struct{} // closed after a failure, or when a lunard outside that unit is to stop
	once      sync.Once
	failure   atomic.Pointer[error] // why the daemon cannot go on
	ordered   atomic.Bool           // the whole cluster stops
}

func newSelfStopper() *selfStopper {
	return &selfStopper{packaged: os.Getenv(volumeUnitEnv) != "", requested: make(chan struct{})}
}

// fail makes the daemon stop in order, and then exit with err.
func (s *selfStopper) fail(err error) {
	s.failure.Store(&err)
	s.once.Do(func() { close(s.requested) })
}

// CheckStop implements clusterops.Stopper.
func (s *selfStopper) CheckStop(powerOff bool) error {
	if powerOff && !s.packaged {
		return api.Errorf(api.Refused, "lunard does not run as lunard.service, so it cannot power its machine off").
			WithHint("omit --power-off")
	}
	return nil
}

// Stop implements clusterops.Stopper.
func (s *selfStopper) Stop(ctx context.Context, powerOff bool) error {
	if err := s.CheckStop(powerOff); err != nil {
		return err
	}
	s.ordered.Store(true)
	if !s.packaged {
		s.once.Do(func() { close(s.requested) })
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, unitLimit)
	defer cancel()
	bus, err := dbus.NewSystemdConnectionContext(ctx)
	if err != nil {
		return err
	}
	defer bus.Close()
	if powerOff {
		_, err = bus.StartUnitContext(ctx, "poweroff.target", "replace-irreversibly", nil)
	} else {
		_, err = bus.StopUnitContext(ctx, "lunar.target", "replace", nil)
	}
	return err
}
