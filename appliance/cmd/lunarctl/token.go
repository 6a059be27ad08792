package main

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
	"lunar/internal/values"
)

// tokenCommands implements `lunarctl token`.
type tokenCommands struct{ *cli }

func (c tokenCommands) command() *cobra.Command {
	return noun("token", "Manage tokens for the remote API; `lunarctl api enable` turns it on", c.createCommand(),
		c.verb("list", "List the tokens and their last use", "lunarctl token list", nil, c.list),
		c.verb("revoke NAME", "Revoke a token on all nodes",
			"lunarctl token revoke pve", takes(c.tokenNames), func(ctx context.Context, args []string) error {
				err := c.client.RevokeAPIToken(ctx, args[0])
				return firstError(err, func() error { return c.printDone("token %s is revoked", args[0]) })
			}),
		c.endpointCommand())
}

func (c tokenCommands) createCommand() *cobra.Command {
	var r api.CreateAPIToken
	var expires string
	cmd := c.verb("create NAME --role viewer|operator|admin [--volume V]... [--folder F]... "+
		"[--expires 90d] [--replace]",
		"Create a token and print it, once",
		"lunarctl token create pve --role operator --volume Volume1 --folder san >pve.token", takes(noWords),
		func(ctx context.Context, args []string) (err error) {
			if r.Name = args[0]; !slices.Contains(api.TokenRoles(), r.Role) {
				return usagef("--role must be one of %s", strings.Join(api.TokenRoles(), ", "))
			}
			if r.Seconds, err = parseLifetime(expires); err != nil {
				return err
			}
			t, err := c.client.CreateAPIToken(ctx, r)
			if err == nil && !c.json {
				err = tokenCommands{c.onStderr()}.printEndpoint(t.Endpoint, "Expires", cmp.Or(timeCell(t.Expires), "never"))
			}
			return firstError(err, func() error { return c.printOne(t, "%s", t.Secret) })
		})
	cmd.Long = "Create a token. It is written to standard output and is never shown again. The server's address " +
		"and\nthe fingerprint that clients pin are written to standard error; --json prints all three."
	cmd.Flags().StringVar(&r.Role, "role", "",
		"viewer: read-only; operator: images and targets; admin: also volumes and nodes")
	cmd.Flags().StringArrayVar(&r.Volumes, "volume", nil, "only for this volume; may be repeated")
	cmd.Flags().StringArrayVar(&r.Folders, "folder", nil, "only for this folder on those volumes; may be repeated")
	cmd.Flags().StringVar(&expires, "expires", "never", "its lifetime, such as 90d or 12h")
	cmd.Flags().BoolVar(&r.Replace, "replace", false,
		"revoke the existing token with this name; the new token keeps its targets")
	c.completeFlag(cmd, "role", fixedWords(api.TokenRoles()...))
	return cmd
}

// parseLifetime returns the seconds of a duration that may be in days, or 0 for "never".
func parseLifetime(text string) (int64, error) {
	if text == "never" {
		return 0, nil
	}
	life, err := values.ParseDuration(text)
	if err != nil || life < time.Second {
		return 0, usagef("--expires: %q is not a valid lifetime; write it as 90d, 12h or never", text)
	}
	return int64(life / time.Second), nil
}

func (c tokenCommands) list(ctx context.Context, _ []string) error {
	all, err := c.client.APITokens(ctx)
	if err != nil {
		return err
	}
	return printList(c.cli, all, "NAME ROLE VOLUMES EXPIRES USED FROM", func(t *api.AccessToken) []string {
		return []string{t.Name, t.Role, tokenScope(t), cmp.Or(timeCell(t.Expires), "never"),
			cmp.Or(timeCell(t.LastUsed), "never"), t.LastFrom}
	})
}

// tokenScope returns the volumes or the folders that a token reaches.
func tokenScope(t *api.AccessToken) string {
	if !t.HasFolders() {
		return cmp.Or(strings.Join(t.Volumes, ","), "(all)")
	}
	var places []string
	for _, volume := range t.Volumes {
		for _, folder := range t.Folders {
			places = append(places, volume+"/"+folder+"/")
		}
	}
	return strings.Join(places, ",")
}

func (c tokenCommands) endpointCommand() *cobra.Command {
	var pem bool
	cmd := c.verb("endpoint [--pem]", "Show the remote API's address and fingerprint",
		"lunarctl token endpoint --pem >lunar.pem", nil, func(ctx context.Context, _ []string) error {
			e, err := c.client.Endpoint(ctx)
			if err != nil || pem || c.json {
				return firstError(err, func() error { return c.printOne(e, "%s", display.Lines(e.Certificate)) })
			}
			return c.printEndpoint(e)
		})
	cmd.Flags().BoolVar(&pem, "pem", false, "print the certificate instead, for curl --cacert")
	return cmd
}

func (c tokenCommands) printEndpoint(e api.Endpoint, more ...string) error {
	return c.printFields(append([]string{"Server", cmp.Or(e.Server, "off: "+e.Reason), "Fingerprint", e.Fingerprint}, more...)...)
}

func (c *cli) tokenNames(ctx context.Context, _ []string) ([]string, error) {
	return namesOf(c.client.APITokens(ctx))(func(t *api.AccessToken) string { return t.Name })
}
