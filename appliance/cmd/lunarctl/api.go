package main

import (
	"cmp"
	"context"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
)

// apiCommands implements `lunarctl api`.
type apiCommands struct{ *cli }

func (c apiCommands) command() *cobra.Command {
	var address string
	enable := c.verb("enable [--address HOST:PORT]", "Turn this node's remote API on, without a restart",
		"lunarctl api enable\n"+
			"lunarctl api enable --address 192.0.2.10:8443",
		nil, func(ctx context.Context, _ []string) error { return c.enable(ctx, address) })
	enable.Flags().StringVar(&address, "address", "", "listen address (default: the current address, or [::]:9443)")
	return noun("api", "The remote API, for plugins and scripts", enable,
		c.verb("disable", "Turn this node's remote API off", "lunarctl api disable", nil, c.disable))
}

func (c apiCommands) enable(ctx context.Context, address string) error {
	e, err := c.client.Endpoint(ctx)
	if err == nil && (address != "" || e.Server == "") {
		e, err = c.client.SetEndpoint(ctx, api.SetEndpoint{Address: cmp.Or(address, api.DefaultWebAddress)})
	}
	switch {
	case err != nil:
		return err
	case c.json:
		return c.printJSON(e)
	}
	return tokenCommands(c).printEndpoint(e)
}

func (c apiCommands) disable(ctx context.Context, _ []string) error {
	e, err := c.client.SetEndpoint(ctx, api.SetEndpoint{})
	if err != nil {
		return err
	}
	return c.printOne(e, "the remote API is off")
}
