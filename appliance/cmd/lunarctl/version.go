package main

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
)

// versionCommands implements `lunarctl version`.
type versionCommands struct{ *cli }

func (c versionCommands) command() *cobra.Command {
	return c.verb("version", "Print the versions of lunarctl and of the node", "lunarctl version", nil, c.version)
}

// version prints lunarctl's version, and lunard's if the node is reachable.
func (c versionCommands) version(ctx context.Context, _ []string) error {
	both := struct {
		Client api.Version  `json:"client"`
		Node   *api.Version `json:"node,omitempty"`
	}{Client: api.BuildVersion()}
	if v, err := c.client.Version(ctx); err == nil {
		both.Node = &v
	}
	if c.json {
		return c.printJSON(both)
	}
	lines := []string{"lunarctl", versionLine(&both.Client)}
	if both.Node != nil {
		lines = append(lines, "lunard on "+both.Node.Node, versionLine(both.Node))
	}
	return c.printFields(lines...)
}

func versionLine(v *api.Version) string {
	return strings.Join(strings.Fields(v.Version+" "+v.Commit+" "+v.Go), " ")
}
