package main

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
	"lunar/internal/values"
)

// targetCommands implements `lunarctl target`.
type targetCommands struct{ *cli }

func (c targetCommands) command() *cobra.Command {
	return noun("target", "iSCSI targets and their LUNs",
		c.createCommand(),
		c.verb("list", "List the targets, and their LUNs as seen by this node", "lunarctl target list", nil, c.list),
		c.verb("show IQN", "Show a target, its LUNs, who may log in and who is logged in",
			"lunarctl target show iqn.2026-01.example:vms", takes(c.targetNames), c.show),
		c.deleteCommand(), c.mapCommand(), c.unmapCommand(), c.allowCommand(), c.chapCommand(), c.offerCommand(),
		c.verb("restrict IQN", "Restrict an open target to the initiators that use it",
			"lunarctl target restrict iqn.2026-01.example:vms", takes(c.targetNames), c.restrict))
}

func (c targetCommands) createCommand() *cobra.Command {
	var allow []string
	cmd := c.verb("create IQN [--allow INITIATOR-IQN|all]", "Make a target that admits only the allowed initiators",
		"lunarctl target create iqn.2026-01.example:vms --allow iqn.1993-08.org.debian:01:host1", takes(noWords),
		func(ctx context.Context, args []string) error { return c.create(ctx, args[0], allow) })
	cmd.Flags().StringSliceVar(&allow, "allow", nil, "initiators that may log in, separated by commas, or all")
	return cmd
}

// create succeeds if the target exists and has the initiators on its list.
func (c targetCommands) create(ctx context.Context, name string, allow []string) error {
	t, err := c.client.CreateTargetFor(ctx, name, allow...)
	if api.CodeOf(err) == api.Exists {
		existing, findErr := c.findTarget(ctx, name)
		if findErr != nil {
			return err
		}
		if slices.ContainsFunc(allow, func(initiator string) bool { return !isListed(existing, initiator) }) {
			return api.Errorf(api.Exists, "target %s already exists, and admits %s", existing.Name, admitted(existing)).
				WithHint("change that with `lunarctl target allow`")
		}
		return c.printOne(existing, "%s already exists, with %s", existing.Name, plural(len(existing.LUNs), "LUN"))
	}
	if err != nil {
		return err
	}
	if t.Restricted && len(t.Allow) == 0 {
		_, _ = fmt.Fprintln(c.err,
			display.Sprintf("No initiator may log in yet. Allow one: lunarctl target allow %s INITIATOR-IQN", t.Name))
	}
	return c.printOne(t, "%s is offered to %s, without LUNs", t.Name, admitted(&t))
}

// isListed reports whether the target's allow list has the initiator. An open target has only "all".
func isListed(t *api.Target, initiator string) bool {
	if !t.Restricted {
		return strings.EqualFold(initiator, api.AllInitiators)
	}
	return slices.Contains(t.Allow, strings.ToLower(initiator))
}

// admitted says who may log in to a target.
func admitted(t *api.Target) string {
	if !t.Restricted {
		return "everyone"
	}
	return cmp.Or(strings.Join(t.Allow, ", "), "nobody")
}

// findTarget returns the target with that name, ignoring case.
func (c *cli) findTarget(ctx context.Context, name string) (*api.Target, error) {
	all, err := c.client.Targets(ctx)
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(all, func(t api.Target) bool { return strings.EqualFold(t.Name, name) })
	if i < 0 {
		return nil, api.Errorf(api.NotFound, "there is no target %q", name).WithHint("`lunarctl target list` shows the targets")
	}
	return &all[i], nil
}

func (c targetCommands) show(ctx context.Context, args []string) error {
	t, err := c.findTarget(ctx, args[0])
	if err != nil {
		return err
	}
	if c.json {
		return c.printJSON(t)
	}
	all, err := c.client.Sessions(ctx)
	if err != nil {
		return err
	}
	chap := "no"
	if t.CHAP != nil {
		chap = "user " + t.CHAP.User
		if t.CHAP.MutualUser != "" {
			chap += ", back as " + t.CHAP.MutualUser
		}
	}
	fields := []string{"Target", t.Name, "Wrong", t.Reason, "May log in", admitted(t), "CHAP", chap}
	if t.ManagedBy != "" {
		fields = append(fields, "Managed by", t.ManagedBy)
	}
	if len(t.Retired) > 0 {
		var numbers []string
		for _, l := range t.Retired {
			numbers = append(numbers, strconv.Itoa(int(l.Number)))
		}
		fields = append(fields, "Retired LUNs", strings.Join(numbers, ", "))
	}
	if len(t.Nodes) > 0 {
		fields = append(fields, "Offered on", strings.Join(t.Nodes, ", "))
	}
	if err := c.printFields(append(fields, "Made", timeCell(t.Created))...); err != nil {
		return err
	}
	_, _ = fmt.Fprintln(c.out)
	err = printList(c.cli, t.LUNs, "LUN IMAGE SIZE STATE REASON NAA SERIAL", func(l *api.LUN) []string {
		return []string{strconv.Itoa(int(l.Number)), l.Image, sizeCell(l.Size), lunState(l), l.Reason, l.NAA, l.Serial}
	})
	if err != nil {
		return err
	}
	_, _ = fmt.Fprintln(c.out)
	display.WarnSilentNodes(c.err, "the sessions", all.Silent)
	here := slices.DeleteFunc(all.Sessions, func(s api.Session) bool { return s.Target != t.Name })
	return printList(c.cli, here, "INITIATOR ADDRESS NODE SINCE", func(s *api.Session) []string {
		return []string{s.Initiator, s.Remote, s.Node, timeCell(s.Since)}
	})
}

func lunState(l *api.LUN) string {
	if l.ReadOnly {
		return l.State + ", read-only"
	}
	return l.State
}

// targetRow is a LUN with its target, or a target without LUNs.
type targetRow struct {
	*api.Target
	lun *api.LUN
}

func (c targetCommands) list(ctx context.Context, _ []string) error {
	targets, err := c.client.Targets(ctx)
	if err != nil || c.json {
		return firstError(err, func() error { return printList[api.Target](c.cli, targets, "", nil) })
	}
	if len(targets) > 0 {
		display.WarnSilentNodes(c.err, "the sessions", targets[0].Silent)
	} else if c.isWitness(ctx) {
		return nil
	}
	var rows []targetRow
	for i := range targets {
		t := &targets[i]
		for j := range t.LUNs {
			rows = append(rows, targetRow{t, &t.LUNs[j]})
		}
		if len(t.LUNs) == 0 {
			rows = append(rows, targetRow{t, &api.LUN{State: t.Reason}})
		}
	}
	return printList(c.cli, rows, "TARGET LUN IMAGE SIZE STATE REASON ALLOW CHAP SESSIONS", targetCells)
}

func targetCells(r *targetRow) []string {
	number := ""
	if r.lun.Image != "" {
		number = strconv.Itoa(int(r.lun.Number))
	}
	allow := "all"
	if r.Restricted {
		allow = cmp.Or(strings.Join(r.Allow, ","), "none")
	}
	chap := "no"
	if r.CHAP != nil {
		chap = r.CHAP.User
	}
	return []string{r.Name, number, r.lun.Image, sizeCell(r.lun.Size), lunState(r.lun), r.lun.Reason, allow, chap, strconv.Itoa(r.Sessions)}
}

func (c targetCommands) deleteCommand() *cobra.Command {
	var force bool
	cmd := c.verb("delete IQN [--force]", "Delete a target; its images are kept",
		"lunarctl target delete iqn.2026-01.example:vms", takes(c.targetNames),
		func(ctx context.Context, args []string) error {
			err := c.client.DeleteTarget(ctx, args[0], force)
			if api.CodeOf(err) == api.NotFound {
				return c.printDone("there is no target %s: nothing to delete", args[0])
			}
			if err != nil {
				return err
			}
			return c.printDone("%s is deleted", args[0])
		})
	cmd.Flags().BoolVar(&force, "force", false, "even if LUNs are mapped or initiators are logged in")
	return cmd
}

func (c targetCommands) mapCommand() *cobra.Command {
	const short = "Export an image as a LUN, or a snapshot as a read-only LUN"
	return c.mapVerb("IQN", short,
		"lunarctl target map iqn.2026-01.example:vms Volume1/vm1.img\n"+
			"lunarctl target map iqn.2026-01.example:vms Volume1/vm1.img@monday --lun 7\n"+
			"lunarctl target map iqn.2026-01.example:vms Volume1/old.img "+
			"--naa naa.6001405a1b2c3d4e5f60718293a4b5c6 --serial a1b2c3d4",
		c.targetNames, func(ctx context.Context, name string, r api.Map) error {
			lun, err := c.client.Map(ctx, name, r)
			if err != nil {
				return err
			}
			note := ""
			if lun.ReadOnly {
				note = ", read-only"
			}
			return c.printOne(lun, "%s: LUN %d is %s%s, naa.%s", name, lun.Number, lun.Image, note, lun.NAA)
		})
}

// mapVerb returns the verb map of a target, a host or a host group.
func (c *cli) mapVerb(
	argument, short, example string, names candidateFunc, run func(context.Context, string, api.Map) error,
) *cobra.Command {
	var number int
	var r api.Map
	cmd := c.verb("map "+argument+" VOLUME/PATH[@SNAPSHOT] [--lun N] [--reuse] [--share] [--naa NAA] [--serial S]",
		short, example, takes(names, c.mappableNames), func(ctx context.Context, args []string) error {
			r.Image = args[1]
			if number != -1 {
				if number < 0 || number > 65535 {
					return usagef("--lun: %d is not a valid LUN", number)
				}
				lun := uint16(number)
				r.LUN = &lun
			}
			return run(ctx, args[0], r)
		})
	cmd.Flags().IntVar(&number, "lun", -1, "number (default: the disk's previous number, or an unused one)")
	cmd.Flags().BoolVar(&r.Reuse, "reuse", false,
		"permit another disk's retired number; hosts that still have that disk's device corrupt this disk")
	cmd.Flags().BoolVar(&r.Share, "share", false,
		"even if unrelated hosts have the disk; they corrupt it unless they coordinate their writes")
	cmd.Flags().Lookup("lun").DefValue = "0" // so that the help shows no -1
	cmd.Flags().StringVar(&r.NAA, "naa", "",
		"the disk's worldwide name, in hex; \"new\" generates a new name and serial number")
	cmd.Flags().StringVar(&r.Serial, "serial", "", "the disk's serial number, up to 36 characters")
	cmd.Long = short + ".\n\n" +
		"Hosts identify a disk by its NAA and serial number. An image gets both when it is first mapped, and\n" +
		"keeps them through unmap, rename, resize, revert and eject; clones and imports get their own. --naa\n" +
		"and --serial set them, for example for a disk migrated from another array."
	c.completeFlag(cmd, "naa", fixedWords(api.NewNAA))
	return cmd
}

func (c targetCommands) unmapCommand() *cobra.Command {
	var force bool
	cmd := c.verb("unmap IQN VOLUME/PATH|LUN [--force]", "Remove a LUN from a target",
		"lunarctl target unmap iqn.2026-01.example:vms Volume1/vm1.img", takes(c.targetNames, c.lunNumbers),
		func(ctx context.Context, args []string) error {
			if strings.Contains(args[1], "/") {
				return c.unmapImage(ctx, args[0], args[1], force)
			}
			n, err := values.ParseNumber(args[1])
			if err != nil || n < 0 || n > math.MaxUint16 {
				return usagef("%q is no LUN", args[1])
			}
			err = c.client.UnmapLUN(ctx, args[0], uint16(n), force)
			if alreadyGone(err, func() error { _, err := c.findTarget(ctx, args[0]); return err }) {
				return c.printDone("%s has no LUN %d: nothing to unmap", args[0], n)
			}
			if err != nil {
				return err
			}
			return c.printDone("%s: LUN %d is unmapped", args[0], n)
		})
	cmd.Long = "Remove a LUN from a target; its image is kept. While an initiator is logged in to the target, " +
		"this\nis refused without --force: the initiator would immediately lose the disk and any data that " +
		"it has\nnot yet written."
	cmd.Flags().BoolVar(&force, "force", false, "even if initiators are logged in; they lose the disk")
	return cmd
}

// unmapImage removes all LUNs that an image has in a target.
func (c targetCommands) unmapImage(ctx context.Context, target, image string, force bool) error {
	t, err := c.findTarget(ctx, target)
	if err != nil {
		return err
	}
	luns := slices.DeleteFunc(t.LUNs, func(l api.LUN) bool { return l.Image != image })
	if len(luns) == 0 {
		return c.printDone("%s does not map %s: nothing to unmap", target, image)
	}
	for _, l := range luns {
		if err := c.client.UnmapImage(ctx, target, l.Number, image, force); err != nil {
			return err
		}
	}
	return c.printDone("%s: %s is unmapped", target, image)
}

func (c targetCommands) restrict(ctx context.Context, args []string) error {
	t, err := c.client.RestrictTarget(ctx, args[0])
	if err != nil {
		return err
	}
	return c.printOne(t, "%s admits %s", t.Name, admitted(&t))
}

func (c targetCommands) allowCommand() *cobra.Command {
	var remove, force bool
	cmd := c.verb("allow IQN INITIATOR-IQN|all [--remove] [--force]",
		"Allow an initiator to log in; unlisted ones are refused",
		"lunarctl target allow iqn.2026-01.example:vms iqn.1993-08.org.debian:01:host1\n"+
			"lunarctl target allow iqn.2026-01.example:vms all",
		takes(c.targetNames, c.initiatorNames), func(ctx context.Context, args []string) error {
			if remove {
				return c.disallow(ctx, args[0], args[1], force)
			}
			return firstError(c.client.AllowInitiator(ctx, args[0], args[1], force), func() error {
				return c.printDone("%s: %s may log in", args[0], args[1])
			})
		})
	cmd.Flags().BoolVar(&remove, "remove", false, "remove the initiator from the list")
	cmd.Flags().BoolVar(&force, "force", false, "end the sessions of initiators that lose access; their I/O fails")
	return cmd
}

func (c targetCommands) chapCommand() *cobra.Command {
	return c.chapVerb("IQN",
		"lunarctl target chap iqn.2026-01.example:vms --user host1 <secret.txt\n"+
			"lunarctl target chap iqn.2026-01.example:vms --remove",
		c.targetNames, (*api.Client).SetCHAP)
}

// chapVerb returns the verb chap of a target, a host or a host group.
func (c *cli) chapVerb(
	argument, example string, names candidateFunc, set func(*api.Client, context.Context, string, api.SetCHAP) error,
) *cobra.Command {
	var r api.SetCHAP
	cmd := c.verb("chap "+argument+" --user U [--mutual] [--force | --keep-sessions] | --remove",
		"Set CHAP credentials; the secret is read from standard input", example, takes(names),
		func(ctx context.Context, args []string) (err error) {
			if r.Remove == (r.User != "") {
				return usagef("use either --user or --remove")
			}
			if !r.Remove {
				if r.Secret, err = c.readNewSecret(fmt.Sprintf("CHAP secret for %s: ", r.User)); err != nil {
					return err
				}
			}
			if err := set(c.client, ctx, args[0], r); err != nil {
				return err
			}
			if r.Remove {
				return c.printDone("%s: CHAP is removed", args[0])
			}
			return c.printDone("%s: CHAP is set", args[0])
		})
	cmd.Flags().StringVar(&r.User, "user", "", "user name")
	cmd.Flags().BoolVar(&r.Mutual, "mutual", false, "the credentials with which the target authenticates itself")
	cmd.Flags().BoolVar(&r.Remove, "remove", false, "stop requiring CHAP")
	cmd.Flags().BoolVar(&r.Force, "force", false, "end the sessions that have logged in with other credentials")
	cmd.Flags().BoolVar(&r.KeepSessions, "keep-sessions", false, "let those sessions continue until their next login")
	return cmd
}
