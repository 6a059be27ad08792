package main

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
)

// webCommands implements `lunarctl web`.
type webCommands struct{ *cli }

func (c webCommands) command() *cobra.Command {
	passwd := c.verb("passwd NAME", "Change a user's password, which is read from standard input",
		"lunarctl web user passwd ada", takes(c.webUserNames), c.passwd)
	remove := c.verb("remove NAME", "Remove a user and end their sessions",
		"lunarctl web user remove ada", takes(c.webUserNames), func(ctx context.Context, args []string) error {
			err := c.client.RemoveWebUser(ctx, args[0])
			if api.CodeOf(err) == api.NotFound {
				return c.printDone("there is no user %s: nothing to remove", args[0])
			}
			return firstError(err, func() error { return c.printDone("%s is removed", args[0]) })
		})
	user := noun("user", "Manage the web console's users, for all nodes", c.addUserCommand(), passwd, remove,
		c.verb("reset-totp NAME", "Turn off two-factor authentication for a user who lost the device",
			"lunarctl web user reset-totp ada", takes(c.webUserNames), c.resetTOTP),
		c.verb("list", "List the users", "lunarctl web user list", nil, c.listUsers))
	var address string
	enable := c.verb("enable [--address HOST:PORT]", "Turn this node's console on, now and after restarts",
		"lunarctl web enable\n"+
			"lunarctl web enable --address 127.0.0.1:9443",
		nil, func(ctx context.Context, _ []string) error { return c.enable(ctx, address) })
	enable.Flags().StringVar(&address, "address", "", "listen address (default: the current address, or [::]:9443)")
	disable := c.verb("disable", "Turn this node's console off",
		"lunarctl web disable", nil, func(ctx context.Context, _ []string) error {
			w, err := c.client.SetWeb(ctx, api.SetWeb{})
			return firstError(err, func() error { return c.printOne(w, "the console of %s is off", w.Node) })
		})
	return noun("web", "Manage the web console", enable, disable, c.setupCommand(), c.oneTimePasswordCommand(),
		c.verb("status", "Show the console's listen address and certificate on this node",
			"lunarctl web status", nil, c.status),
		user)
}

func (c webCommands) enable(ctx context.Context, address string) error {
	w, err := c.client.Web(ctx)
	if err == nil && (address != "" || w.Address == "") {
		_, err = c.client.SetWeb(ctx, api.SetWeb{Address: cmp.Or(address, api.DefaultWebAddress)})
	}
	if err != nil {
		return err
	}
	if users, err := c.client.WebUsers(ctx); err == nil && len(users) == 0 {
		defer c.notice("no user has a password yet: lunarctl web user add NAME --role admin")
	}
	return c.status(ctx, nil)
}

func (c webCommands) addUserCommand() *cobra.Command {
	var r api.AddWebUser
	cmd := c.verb("add NAME [--role admin|read-only]", "Add a user; the password is read from standard input",
		"lunarctl web user add ada --role admin", takes(noWords),
		func(ctx context.Context, args []string) (err error) {
			if r.Role != api.WebAdmin && r.Role != api.WebReadOnly {
				return usagef("--role must be %s or %s", api.WebAdmin, api.WebReadOnly)
			}
			r.Name = args[0]
			if r.Password, err = c.readNewSecret(fmt.Sprintf("Password for %s: ", r.Name)); err != nil {
				return err
			}
			u, err := c.client.AddWebUser(ctx, r)
			if err != nil {
				return err
			}
			return c.printOne(u, "%s may sign in, %s", u.Name, u.Role)
		})
	cmd.Flags().StringVar(&r.Role, "role", api.WebReadOnly, "admin: can view and change; read-only: can only view")
	c.completeFlag(cmd, "role", fixedWords(api.WebAdmin, api.WebReadOnly))
	return cmd
}

func (c webCommands) passwd(ctx context.Context, args []string) error {
	password, err := c.readNewSecret(fmt.Sprintf("Password for %s: ", args[0]))
	if err != nil {
		return err
	}
	return firstError(c.client.SetWebPassword(ctx, args[0], password), func() error {
		return c.printDone("%s has a new password; sessions that used the old password must sign in again", args[0])
	})
}

func (c webCommands) resetTOTP(ctx context.Context, args []string) error {
	return firstError(c.client.ResetWebTOTP(ctx, args[0]), func() error {
		return c.printDone("%s can sign in with the password alone, and enroll a new device under Settings", args[0])
	})
}

func (c webCommands) listUsers(ctx context.Context, _ []string) error {
	users, err := c.client.WebUsers(ctx)
	if err != nil {
		return err
	}
	return printList(c.cli, users, "NAME ROLE CHANGED TOTP",
		func(u *api.WebUser) []string { return []string{u.Name, u.Role, timeCell(u.Changed), yesOrNo(u.TOTP)} })
}

func (c webCommands) status(ctx context.Context, _ []string) error {
	w, err := c.client.Web(ctx)
	if err != nil || c.json {
		return firstError(err, func() error { return c.printJSON(w) })
	}
	if w.Address == "" {
		return c.printFields("Node", w.Node, "Console", "off: "+w.Reason)
	}
	scheme, cert := "http://", api.WebCertificate{}
	if w.TLS {
		scheme = "https://"
	}
	if w.Certificate != nil {
		cert = *w.Certificate
	}
	if at, err := netip.ParseAddrPort(w.Address); err == nil && at.Addr().IsUnspecified() {
		w.Address = fmt.Sprintf("%s:%d (on all addresses)", w.Node, at.Port())
	}
	return c.printFields("Node", w.Node, "Console", scheme+w.Address, "Signed in", strconv.Itoa(w.Sessions),
		"Certificate", cert.Subject, "Issued by", cert.Issuer, "Good for", strings.Join(cert.Names, ", "), "Until",
		timeCell(cert.NotAfter), "SHA-256", cert.SHA256)
}
