package server

import (
	"context"

	"lunar/appliance/api"
	"lunar/appliance/config"
)

// BrowserSetup has the calls by which a node is set up without a shell.
type BrowserSetup interface {
	BrowserSetup(ctx context.Context) (api.BrowserSetup, error)
	SetBrowserSetup(ctx context.Context, r api.BrowserSetup) error
	OneTimePassword(ctx context.Context) (api.OneTimePassword, error)
	IssueOneTimePassword(ctx context.Context) (api.OneTimePassword, error)
	RenameNode(ctx context.Context, node string, r api.RenameNode) error
	SetEndpoint(ctx context.Context, r api.SetEndpoint) (api.Endpoint, error)
}

func browserSetupRoutes(b BrowserSetup) []Route {
	return []Route{
		value0("GET /v1/web/setup", b.BrowserSetup).token(admin).console(api.WebAdmin),
		action1("PUT /v1/web/setup", b.SetBrowserSetup, body[api.BrowserSetup]()).
			socketOnly().console(api.WebAdmin).consoleOptions(withBody(onlyTurnsSetupOff)),
		value0("GET /v1/web/one-time-password", b.OneTimePassword).socketOnly(),
		value0("POST /v1/web/one-time-password", b.IssueOneTimePassword).socketOnly(),
		action2("PUT /v1/nodes/{node}/name", b.RenameNode, nodeArg, body[api.RenameNode]()).
			token(admin).console(api.WebAdmin),
		value1("PUT /v1/endpoint", b.SetEndpoint, body[api.SetEndpoint]()).
			socketOnly().console(api.WebAdmin).consoleOptions(withBody(onlyOnConsolePort)).reauthenticated(),
	}
}

// duringSetup lets console administrators call a route that leads to root, while root allows browser setup.
func (rt Route) duringSetup() Route { return rt.console(api.WebAdmin).consoleOptions(requireSetup) }

const turnSetupOn = "turn it on in the menu of an appliance's screen, or as root with `lunarctl web setup on`"

func requireSetup(c *checkedRequest) error {
	if setup, err := c.s.o.BrowserSetup.BrowserSetup(c.r.Context()); err != nil || setup.On {
		c.r = c.r.WithContext(api.WithBrowserSetup(c.r.Context()))
		return err
	}
	return api.Errorf(api.Forbidden, "browser setup is off").WithHint(turnSetupOn).WithReason(api.NeedsRoot)
}

func onlyTurnsSetupOff(_ *checkedRequest, r api.BrowserSetup) error {
	if r.On {
		return api.Errorf(api.Forbidden, "the console cannot turn browser setup on").WithHint(turnSetupOn).
			WithReason(api.NeedsRoot)
	}
	return nil
}

// onlyOnConsolePort keeps browsers from opening a new port.
func onlyOnConsolePort(c *checkedRequest, r api.SetEndpoint) error {
	if err := requireSetup(c); err != nil {
		return err
	}
	w, err := c.s.o.Web.Web(c.r.Context())
	if err != nil || w.TLS && config.SameListener(w.Address, r.Address) {
		return err
	}
	return api.Errorf(api.Forbidden, "the console can only turn the remote API on at its own HTTPS port").
		WithHint("use `lunarctl api enable` as root on the node").WithReason(api.NeedsRoot)
}
