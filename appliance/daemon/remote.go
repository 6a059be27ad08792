package daemon

import (
	"cmp"
	"context"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/control/remote"
	"lunar/appliance/control/tokens"
	"lunar/appliance/service/machines"
)

// buildRemote builds the parts of the remote API.
func (d *Daemon) buildRemote(p *nodeParts) {
	p.events.ResolveVolumes(func(name string) string {
		if v, err := p.volumes.ByName(name); err == nil {
			return v.ID
		}
		return ""
	})
	p.tokens = tokens.NewService(tokens.Deps{
		Log: d.log, Catalog: d.db.Catalog, Events: p.events, Volumes: p.volumes, Peers: p.peers,
	})
	deps := remote.Deps{
		Node: d.config.Node.Name, Log: d.log, StateDir: d.config.StateDir, Config: d.config.RemoteAPI(),
		Cluster: d.db, Tokens: p.tokens, Audit: p.events.Audit, Console: p.console.SharePort,
	}
	p.remote = remote.NewListener(deps)
	p.console.SetAPIAddress(p.remote.Address())
	renamer := &machines.Renamer{Relay: p.machines, NameInUse: d.nameInUse}
	p.webSetup = browserSetupBackend{d.webSetup, renamer, endpointSwitch{d}}
}

// endpointSwitch turns the remote API on and off, together with the console if the two share a port.
type endpointSwitch struct{ d *Daemon }

// SetEndpoint implements server.BrowserSetup.
func (s endpointSwitch) SetEndpoint(ctx context.Context, r api.SetEndpoint) (api.Endpoint, error) {
	p, wanted := s.d.parts, s.d.config
	if p.remote.ServesAt(r.Address) {
		return p.remote.Endpoint(ctx)
	}
	if wanted.API.Address != "" {
		return api.Endpoint{}, api.Errorf(api.Refused, "the configuration sets api.address to %s", wanted.API.Address).
			WithHint("change or remove that line, and restart lunard")
	}
	wanted.API.Address = r.Address
	wanted.Web.Address = p.console.Address()
	if bad := wanted.Validate(); bad != nil {
		return api.Endpoint{}, api.Errorf(api.Invalid, "the remote API cannot use the address %q: %s", r.Address, bad.Problem).
			WithHint("%s", bad.Remedy)
	}
	var moveErr error
	err := p.console.WhileAPIMoves(ctx, r.Address, func() string {
		moveErr = p.remote.Move(ctx, r.Address)
		return p.remote.Address()
	})
	if err = cmp.Or(err, moveErr); err != nil {
		return api.Endpoint{}, err
	}
	event := records.Event{Kind: "api.enable", Text: "the remote API of node " + wanted.Node.Name + " is on, at " + r.Address}
	if r.Address == "" {
		event = records.Event{Kind: "api.disable", Text: "the remote API of node " + wanted.Node.Name + " is off"}
	}
	p.events.RecordAsync(ctx, event)
	return p.remote.Endpoint(ctx)
}

// flushLimit bounds the wait of a stopping node for the database to take its queued events.
const flushLimit = 5 * time.Second

// flushEvents writes the queued events and audit entries, and reports whether that worked.
func (d *Daemon) flushEvents(ctx context.Context) bool {
	if d.events == nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, flushLimit)
	defer cancel()
	err := d.events.Flush(ctx)
	if err != nil {
		d.log.Warn("the last events may be only in this node's log", "error", err)
	}
	return err == nil
}
