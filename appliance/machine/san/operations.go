package san

import (
	"context"
	"fmt"
	"net/http"

	"lunar/appliance/api"
	"lunar/appliance/machine/agent"
)

// The operations of the machine agent.
const (
	Summary    agent.Operation[struct{}, api.SAN]  = "san.summary"
	Status     agent.Operation[struct{}, api.SAN]  = "san.status"
	Connect    agent.Operation[Change, struct{}]   = "san.connect"
	Disconnect agent.Operation[Change, struct{}]   = "san.disconnect"
	Rescan     agent.Operation[struct{}, struct{}] = "san.rescan"
)

// Register serves the operations for this machine.
func Register(_ context.Context, mux *http.ServeMux, _ bool) {
	m := Local()
	Summary.Serve(mux, func(context.Context, struct{}) (api.SAN, error) { return m.Summary(), nil })
	Status.Serve(mux, func(ctx context.Context, _ struct{}) (api.SAN, error) { return m.status(ctx), nil })
	Connect.Serve(mux, m.serveConnect)
	Disconnect.Serve(mux, m.serveDisconnect)
	Rescan.Serve(mux, m.serveRescan)
}

func (m *Machine) serveConnect(ctx context.Context, r Change) (none struct{}, err error) {
	if r.Connection, err = r.Connection.Normalized(); err != nil {
		return none, err
	}
	if r.Connection.Protocol == api.SANISCSI && len(r.Connection.Portals) > 1 && !multipathRuns(ctx) {
		return none, api.Errorf(api.Unavailable, "several portals need multipathd, which is not running").
			WithHint("install the package multipath-tools")
	}
	return none, m.locked(ctx, func() error {
		if err := m.createIdentities(ctx); err != nil {
			return err
		}
		if err := m.connect(ctx, r); err != nil || r.CheckOnly {
			return err
		}
		defer m.awaitDisks(ctx)
		return m.startService(context.WithoutCancel(ctx))
	})
}

// startService starts the unit of a package installation, which does not run before the first connection. On an
// appliance it does nothing, and lunar-san.service runs already.
func (m *Machine) startService(ctx context.Context) error {
	if !exists(m.path("/run/systemd/system")) {
		return nil
	}
	if _, err := run(ctx, "systemctl", "--no-block", "start", "lunar-san-host.service"); err != nil {
		return fmt.Errorf("the connection works, but would not be restored after a reboot: %w", err)
	}
	return nil
}

// awaitDisks gives new disks time to appear with their multipath maps.
func (m *Machine) awaitDisks(ctx context.Context) {
	if awaitUdev(ctx) && len(m.combinePaths(ctx, m.sessions(), nil)) > 0 {
		awaitUdev(ctx)
	}
}

func (m *Machine) serveDisconnect(ctx context.Context, r Change) (none struct{}, _ error) {
	if err := checkName(r.Connection.Name); err != nil {
		return none, err
	}
	return none, m.locked(ctx, func() error { return m.disconnect(ctx, r) })
}

func (m *Machine) serveRescan(ctx context.Context, none struct{}) (struct{}, error) {
	return none, m.locked(ctx, func() error {
		_ = m.repair(ctx, true) // the portals' states show the failures
		defer m.awaitDisks(ctx)
		return m.scanBuses(ctx)
	})
}
