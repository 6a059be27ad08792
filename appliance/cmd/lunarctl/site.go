package main

import (
	"cmp"
	"context"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
	"lunar/appliance/internal/sitetext"
	"lunar/appliance/internal/sitetoken"
	"lunar/appliance/internal/terminal"
)

// siteCommands implements `lunarctl site`.
type siteCommands struct{ *cli }

// siteFlags is the usage of the flags that addSiteFlags declares.
const siteFlags = "[--allow VOLUME[/FOLDER]]... [--keep RETENTION] [--address HOST[:PORT]]..."

const ownAddressHelp = "address at which the other site reaches this cluster, for example behind NAT; default: " +
	"the nodes' addresses"

func (c siteCommands) command() *cobra.Command {
	return noun("site", "Other clusters, to and from which images are replicated", c.tokenCommand(), c.pairCommand(),
		c.verb("list", "List the sites, and check whether each is reachable", "lunarctl site list", nil, c.list),
		c.named("show NAME", "Show a site, and test the link in both directions",
			"lunarctl site show dr", c.siteNames, c.show),
		c.setCommand(), c.removeCommand())
}

// named returns a verb whose argument is a site's name. A token in its place would reach the audit log.
func (c siteCommands) named(
	use, short, example string, names candidateFunc, run func(ctx context.Context, name string) error,
) *cobra.Command {
	return c.verb(use, short, example, takes(names), func(ctx context.Context, args []string) error {
		if strings.Contains(args[0], sitetoken.Prefix) {
			return usagef("NAME is what this cluster calls the other site; pass the token with --token")
		}
		return run(ctx, args[0])
	})
}

func addSiteFlags(cmd *cobra.Command, rules *api.SiteRules, addresses *[]string, addressHelp string) {
	cmd.Flags().StringArrayVar(&rules.Allow, "allow", nil, "where the site may replicate to; may be repeated")
	cmd.Flags().StringVar(&rules.Keep, "keep", "",
		"default retention for its new replicas at this site, such as '24 hourly'")
	cmd.Flags().StringArrayVar(addresses, "address", nil, addressHelp)
}

func (c siteCommands) tokenCommand() *cobra.Command {
	var r api.CreateSiteToken
	cmd := c.named("token NAME "+siteFlags, "Create a token that lets one other cluster pair with this cluster",
		"lunarctl site token main --allow Volume1/main --keep '24 hourly, 7 daily' >site.token\n"+
			"lunarctl site token main --allow Volume1 --address dr.example.org   # behind NAT",
		noWords, func(ctx context.Context, name string) error {
			r.Name = name
			t, err := c.client.CreateSiteToken(ctx, r)
			if err == nil {
				c.warnOfInheritance(ctx, name)
			}
			if err == nil && !c.json {
				err = c.onStderr().printFields("Addresses", strings.Join(t.Addresses, ", "),
					"Expires", timeCell(t.Expires), "Next", "at the other site: lunarctl site pair NAME")
			}
			return firstError(err, func() error { return c.printOne(t, "%s", t.Token) })
		})
	cmd.Long = "Create a token that lets one other cluster pair with this cluster, where it is then called " +
		"NAME. The\ntoken is written to standard output and is never shown again. Without --allow, that site " +
		"cannot\nreplicate to this site."
	addSiteFlags(cmd, &r.SiteRules, &r.Addresses, ownAddressHelp)
	return cmd
}

// warnOfInheritance names the replicas that a token's user gets. No failure may keep the token from being printed.
func (c siteCommands) warnOfInheritance(ctx context.Context, site string) {
	all, err := c.client.Replicas(ctx)
	if err != nil {
		c.notice("the replicas that site %s would inherit cannot be listed: %v", site, err)
	}
	var names []string
	for i := range all {
		if all[i].Site == site {
			names = append(names, all[i].Name)
		}
	}
	if len(names) > 0 {
		c.notice("%s", sitetext.Inheritance(site, names))
	}
}

func (c siteCommands) pairCommand() *cobra.Command {
	var r api.PairSite
	cmd := c.named("pair NAME [--token T] "+siteFlags, "Pair with the cluster that created a token, and call it NAME",
		"lunarctl site pair dr <site.token", noWords, func(ctx context.Context, name string) (err error) {
			if r.Name = name; r.Token == "-" {
				if r.Token, err = c.readToken(); err != nil {
					return usagef("the token on standard input cannot be read: %v", err)
				}
			}
			if strings.TrimSpace(r.Token) == "" {
				return usagef("no token; pass it on standard input or with --token")
			}
			site, err := c.client.PairSite(ctx, r)
			return firstError(err, func() error { return c.printChanged(&site, "paired") })
		})
	cmd.Flags().StringVar(&r.Token, "token", "-",
		"the token that 'lunarctl site token' printed; - reads it from standard input")
	addSiteFlags(cmd, &r.SiteRules, &r.Addresses, ownAddressHelp)
	return cmd
}

// readToken reads standard input, without echo if that is a terminal. The token may be broken into lines.
func (c siteCommands) readToken() (string, error) {
	if file, ok := c.in.(*os.File); ok {
		if restore, err := terminal.EchoOff(int(file.Fd())); err == nil {
			defer restore()
			_, _ = display.Fprintf(c.err, "Token: ")
			defer func() { _, _ = display.Fprintf(c.err, "\n") }()
			return sitetoken.ReadPasted(file)
		}
	}
	return sitetoken.Read(c.in)
}

func (c siteCommands) printChanged(site *api.Site, done string) error {
	if site.Problem != "" && !c.json {
		c.notice("%s", site.Problem)
	}
	c.warn(site.Warnings)
	return c.printOne(site, "site %s is %s; it may replicate to: %s", site.Name, done, allowedCell(site))
}

func (c siteCommands) warn(warnings []string) {
	for _, w := range warnings {
		if !c.json {
			c.notice("%s", w)
		}
	}
}

func allowedCell(site *api.Site) string { return cmp.Or(strings.Join(site.Allow, ", "), "(nowhere)") }

func (c siteCommands) list(ctx context.Context, _ []string) error {
	all, err := c.client.Sites(ctx)
	if err != nil {
		return err
	}
	var notes []string
	err = printList(c.cli, all, "NAME ANSWERS ALLOWED REPLICAS", func(s *api.Site) []string {
		for _, note := range append([]string{s.Problem}, s.Warnings...) {
			if note != "" && !slices.Contains(notes, note) {
				notes = append(notes, note)
			}
		}
		return []string{s.Name, yesOrNo(s.Problem == ""), allowedCell(s), strings.Join(s.Replicas, ",")}
	})
	c.warn(notes)
	return err
}

func (c siteCommands) show(ctx context.Context, name string) error {
	s, err := c.client.Site(ctx, name)
	if err != nil || c.json {
		return firstError(err, func() error { return c.printJSON(s) })
	}
	defer c.warn(s.Warnings)
	answers := "yes"
	if s.Problem != "" {
		answers = "no: " + s.Problem
	}
	return c.printFields("Name", s.Name, "Answers", answers, "Addresses", strings.Join(s.Addresses, ", "),
		"Fingerprint", s.Fingerprint, "Paired", timeCell(s.Paired), "Allowed", allowedCell(&s),
		"Keep", cmp.Or(s.Keep, "(default)"), "Replicas", cmp.Or(strings.Join(s.Replicas, ", "), "(none)"))
}

func (c siteCommands) setCommand() *cobra.Command {
	var r api.ChangeSite
	var rules api.SiteRules
	var cmd *cobra.Command
	cmd = c.named("set NAME "+siteFlags, "Change a site's permissions or addresses",
		"lunarctl site set main --allow Volume1/main --allow Volume2\n"+
			"lunarctl site set dr --address 203.0.113.7",
		c.siteNames, func(ctx context.Context, name string) error {
			if cmd.Flags().Changed("allow") {
				r.Allow = new(slices.DeleteFunc(rules.Allow, func(folder string) bool { return folder == "" }))
			}
			if cmd.Flags().Changed("keep") {
				r.Keep = &rules.Keep
			}
			if r.Allow == nil && r.Keep == nil && r.Addresses == nil {
				return usagef("use --allow, --keep or --address")
			}
			site, err := c.client.ChangeSite(ctx, name, r)
			return firstError(err, func() error { return c.printChanged(&site, "changed") })
		})
	cmd.Long = "Change a site's permissions or addresses. --allow replaces the whole list, and --allow '' " +
		"empties\nit. --keep applies to replicas that the site creates from now on."
	addSiteFlags(cmd, &rules, &r.Addresses, "the other site's address; auto: the addresses that it advertises")
	return cmd
}

func (c siteCommands) removeCommand() *cobra.Command {
	var force bool
	cmd := c.named("remove NAME [--force]", "Stop trusting a site, or withdraw its unused token",
		"lunarctl site remove dr", c.siteNames, func(ctx context.Context, name string) error {
			return firstError(c.client.RemoveSite(ctx, name, force), func() error {
				return c.printDone("site %s is removed", name)
			})
		})
	cmd.Flags().BoolVar(&force, "force", false, "even if the site has replicas; they are kept, and can still fail over")
	return cmd
}
