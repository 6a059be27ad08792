package daemon

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"lunar/appliance/control/web/webconsole"
	"lunar/appliance/machine/firstboot"
	"lunar/appliance/service/machines"
	"lunar/internal/durable"
)

// browserSetupBackend implements server.BrowserSetup.
type browserSetupBackend struct {
	*webconsole.Setup
	*machines.Renamer
	endpointSwitch
}

// openWebSetup prepares a new appliance for its first sign-in. The marker is removed last, and before anything is
// served, so an interrupted start repeats the preparation and a completed start never does.
func (d *Daemon) openWebSetup(ctx context.Context) error {
	d.webSetup = webconsole.NewSetup(d.log, d.db, d.config.StateDir, d.events)
	d.webSetup.SingleSignOn = d.config.OIDC.Issuer != ""
	marker := filepath.Join(d.config.StateDir, firstboot.NewApplianceFile)
	switch _, err := os.Stat(marker); {
	case errors.Is(err, fs.ErrNotExist), len(d.config.Cluster.Endpoints) > 0: // an external database is not new
		return nil
	case err != nil:
		return err
	}
	if err := d.webSetup.PrepareNewAppliance(ctx); err != nil {
		return err
	}
	return errors.Join(os.Remove(marker), durable.SyncFolder(d.config.StateDir))
}
