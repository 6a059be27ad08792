package main

import (
	"cmp"
	"context"
	"os"
	"regexp"
	"strings"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/internal/profile"
)

// remoteFlags are the global flags that select a remote cluster instead of the socket.
type remoteFlags struct{ server, tokenFile, fingerprint, profile string }

func (f *remoteFlags) add(root *cobra.Command) {
	flags := root.PersistentFlags()
	flags.StringVar(&f.server, "server", "", "https://NODE:PORT, or several separated by commas; also LUNAR_SERVER")
	flags.StringVar(&f.tokenFile, "token-file", "", "file with the token for --server; or set LUNAR_TOKEN")
	flags.StringVar(&f.fingerprint, "fingerprint", "",
		"fingerprint of the server's certificate; also LUNAR_FINGERPRINT")
	flags.StringVar(&f.profile, "profile", "", "a saved server and token; also LUNARCTL_PROFILE")
}

// resolve returns the cluster to call, or nil for the socket. Flags override a profile. The
// environment selects a cluster only if no flag does, and never adds to a profile.
func (f remoteFlags) resolve(cmd *cobra.Command) (_ *profile.Profile, err error) {
	given := cmd.Root().PersistentFlags().Changed
	switch byFlag := given("server") || given("profile"); {
	case byFlag && given("socket"):
		return nil, usagef("--socket cannot be combined with --server or --profile")
	case byFlag && f.server+f.profile == "":
		return nil, usagef("--server or --profile is empty")
	case !byFlag && !given("socket"):
		if f.server, f.profile = os.Getenv("LUNAR_SERVER"), os.Getenv("LUNARCTL_PROFILE"); f.server != "" && f.profile != "" {
			return nil, usagef("LUNAR_SERVER and LUNARCTL_PROFILE are both set; unset one")
		}
	}
	p := profile.Profile{Token: os.Getenv("LUNAR_TOKEN"), Fingerprint: os.Getenv("LUNAR_FINGERPRINT")}
	switch {
	case f == remoteFlags{}:
		return nil, nil
	case f.profile != "":
		p, err = profile.Load(f.profile)
	case f.server == "":
		err = usagef("--token-file and --fingerprint need --server")
	}
	if f.server != "" {
		p.Servers = strings.Split(f.server, ",")
	}
	p.Fingerprint = cmp.Or(f.fingerprint, p.Fingerprint)
	if err == nil && f.tokenFile != "" {
		p.Token, err = profile.ReadToken(f.tokenFile)
	}
	if err == nil && p.Token == "" {
		err = usagef("a server needs a token: use --token-file, or set LUNAR_TOKEN")
	}
	return &p, err
}

// These commands can change the machine on which lunarctl runs, and these call no node.
var (
	localCommand   = regexp.MustCompile(`^lunarctl (system|cluster (leave|restore))\b`)
	offlineCommand = regexp.MustCompile(`^lunarctl (system bundle|profile (list|remove))$`)
	// upgradeCommand matches the commands that may call a node of any release, because its upgrade needs them.
	// A node that waits for its database tells no version, but can leave.
	upgradeCommand = regexp.MustCompile(`^lunarctl (status|log|support|system|profile|job|` +
		`node (list|show|drain|resume)|cluster (status|save|shutdown|leave)|volume (list|show|move|offline|online))\b`)
)

// connect creates the client for a command.
func (c *cli) connect(cmd *cobra.Command) (err error) {
	if !offlineCommand.MatchString(cmd.CommandPath()) {
		if c.remote, err = c.remoteFlags.resolve(cmd); err != nil {
			return err
		}
	}
	switch {
	case c.remote == nil:
		c.client = api.NewClient(c.socket)
	case localCommand.MatchString(cmd.CommandPath()):
		err = usagef("%s acts on this machine, not on a server; run it on the node", cmd.CommandPath())
	default:
		if c.client, err = c.remote.Client(); err != nil {
			err = usagef("%v", err)
		}
	}
	if err == nil && !upgradeCommand.MatchString(cmd.CommandPath()) {
		c.client.RequireSupported()
	}
	return err
}

// profileCommands implements `lunarctl profile`.
type profileCommands struct{ *cli }

func (c profileCommands) command() *cobra.Command {
	return noun("profile", "Remote clusters by name, for --profile",
		c.verb("set NAME --server URL [--fingerprint F] [--token-file FILE]",
			"Test a server and a token, and save them",
			"lunarctl profile set lab --server https://n1:9443 --fingerprint 9F86D0 --token-file lab.token",
			takes(profileNames), c.set),
		c.verb("list", "List the profiles", "lunarctl profile list", nil, c.list),
		c.verb("remove NAME", "Remove a profile; its token remains valid",
			"lunarctl profile remove lab", takes(profileNames), func(_ context.Context, args []string) error {
				return firstError(profile.Remove(args[0]), func() error {
					return c.printDone("profile %s is removed",
						args[0])
				})
			}))
}

func (c profileCommands) set(ctx context.Context, args []string) error {
	if c.remote == nil {
		return usagef("--server is required")
	}
	t, err := c.client.OwnToken(ctx)
	if c.remote.Name = args[0]; err == nil {
		err = c.remote.Save()
	}
	return firstError(err, func() error { return c.printDone("profile %s has token %s, %s", args[0], t.Name, t.Role) })
}

func (c profileCommands) list(context.Context, []string) error {
	all, err := profile.List()
	if err != nil {
		return err
	}
	return printList(c.cli, all, "NAME SERVERS", func(p *profile.Profile) []string { return []string{p.Name, strings.Join(p.Servers, ",")} })
}

func profileNames(context.Context, []string) ([]string, error) {
	return namesOf(profile.List())(func(p *profile.Profile) string { return p.Name })
}
