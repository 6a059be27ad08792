package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
)

func (c replicaCommands) testCommand() *cobra.Command {
	var r api.TestReplica
	var end, force bool
	cmd := c.verb("test NAME [--point POINT] [--unverified] [--allow INITIATOR]... [--end [--force]]",
		"Test a failover: map clones of a point to a test target",
		"lunarctl replica test vms --allow iqn.1993-08.org.debian:01:drill\n"+
			"lunarctl replica test vms --end",
		takes(c.replicaNames), func(ctx context.Context, args []string) error {
			switch {
			case end && (r.Point != "" || len(r.Allow) > 0):
				return usagef("--end cannot be combined with --point or --allow")
			case force && !end:
				return usagef("--force requires --end")
			case !end:
				return c.beginTest(ctx, args[0], r)
			}
			if err := c.client.EndReplicaTest(ctx, args[0], force); err != nil {
				return err
			}
			return c.printDone("the test of replica %s has ended: its target and its clones are deleted", args[0])
		})
	cmd.Long = `Clone the images of a point, and map the clones to a separate target. Hosts may write to them;
replication continues, and no point changes. --end deletes the target and the clones.`
	f := cmd.Flags()
	f.StringVar(&r.Point, "point", "", "the point to clone, by name or time (default: the newest)")
	f.StringArrayVar(&r.Allow, "allow", nil, "initiator that may log in to the test target; may be repeated")
	f.BoolVar(&r.Unverified, "unverified", false, "accept a point that could not be verified after a repair")
	f.BoolVar(&r.NoCHAP, "no-chap", false, noCHAPUsage)
	f.BoolVar(&end, "end", false, "end the test")
	f.BoolVar(&force, "force", false, "with --end: even if a host is logged in")
	c.completeFlag(cmd, "point", c.replicaPoints)
	return cmd
}

func (c replicaCommands) beginTest(ctx context.Context, name string, r api.TestReplica) (err error) {
	if err := c.resolvePoint(ctx, name, &r.Point); err != nil {
		return err
	}
	if r.CHAP, err = c.generateCHAP(ctx, &r.NoCHAP); err != nil {
		return err
	}
	test, err := c.client.TestReplica(ctx, name, r)
	if err != nil {
		return err
	}
	if tested, err := c.client.Replica(ctx, name); err == nil { // it tells what would refuse a failover
		c.warn(name, tested.Warnings...)
	}
	text := display.Sprintf("target %s has clones of point %s:", test.Target, test.Point)
	for _, clone := range display.TestClones(&test) {
		text += display.Sprintf("\n  %s", clone)
	}
	if len(r.Allow) == 0 {
		text += display.Sprintf("\nno initiator may log in yet: lunarctl target allow %s INITIATOR", test.Target)
	}
	text += loginText(test.Target, r.CHAP)
	return c.printOne(startedTest{test, r.CHAP}, "%s\nafterwards: lunarctl replica test %s --end", text, name)
}

func (c replicaCommands) failoverCommand() *cobra.Command {
	var r api.FailoverReplica
	var yes bool
	cmd := c.verb("failover NAME [--unplanned [--new-identity | --keep-identity] "+
		"[--point POINT] [--unverified]] [--yes]", "Make this site the primary",
		"lunarctl replica failover vms\n"+
			"lunarctl replica failover vms --unplanned --new-identity",
		takes(c.replicaNames), func(ctx context.Context, args []string) error {
			if err := checkFailoverFlags(r); err != nil {
				return err
			}
			if err := c.resolvePoint(ctx, args[0], &r.Point); err != nil {
				return err
			}
			order, err := c.failoverForNode(ctx, r)
			if err != nil {
				return err
			}
			effects := func(now *api.Replica) ([]string, error) { return failoverEffects(now, r) }
			if err := c.confirm(ctx, args[0], yes, "Fail over?", effects); err != nil {
				return err
			}
			done, err := awaitReplica(ctx, c, args[0], func() (api.Replica, error) {
				return c.client.FailoverReplica(ctx, args[0], order)
			})
			return c.printRole(&done, err)
		})
	cmd.Long = `Create the images and their targets at this site from a point. Run this command at the standby.

A planned failover loses no data: the primary releases the images, sends their last changes, and
becomes the standby. Its hosts must be logged out.

An unplanned failover proceeds without the other site, so data written there since the point is
missing. When the other site returns, it is marked stale, refuses new sessions, and keeps those
writes. Unless the other site confirms that it has stopped serving the disks, you must choose
--new-identity or --keep-identity.`
	f := cmd.Flags()
	f.BoolVar(&r.Unplanned, "unplanned", false, "fail over without the other site")
	f.StringVar(&r.Point, "point", "", "with --unplanned: the point to use, by name or time (default: the newest)")
	f.BoolVar(&r.Unverified, "unverified", false,
		"with --unplanned: accept a point that could not be verified after a repair")
	f.BoolVar(&r.NewIdentity, "new-identity", false, "with --unplanned: give the disks new NAAs and serial numbers")
	f.BoolVar(&r.KeepIdentity, "keep-identity", false,
		"with --unplanned: keep the NAAs, although a host that reaches both sites can corrupt its data")
	f.BoolVar(&yes, "yes", false, "do not ask for confirmation")
	c.completeFlag(cmd, "point", c.replicaPoints)
	return cmd
}

func checkFailoverFlags(r api.FailoverReplica) error {
	switch {
	case r.Point != "" && !r.Unplanned:
		return usagef("--point needs --unplanned: a planned failover includes the primary's last write")
	case r.NewIdentity && !r.Unplanned:
		return usagef("--new-identity needs --unplanned: after a planned failover only one site has the disks")
	case r.NewIdentity && r.KeepIdentity:
		return usagef("--new-identity cannot be combined with --keep-identity")
	case r.Unverified && !r.Unplanned:
		return usagef("--unverified needs --unplanned: a planned failover sends an intact point")
	}
	return nil
}

// failoverForNode returns the order in the form that the node understands.
// Until 0.10: a 0.8 node refuses the field KeepIdentity, and keeps the identities without asking.
func (c replicaCommands) failoverForNode(ctx context.Context, r api.FailoverReplica) (api.FailoverReplica, error) {
	if r.NewIdentity || !r.Unplanned && !r.KeepIdentity {
		return r, nil
	}
	v, err := c.client.Version(ctx)
	if err != nil || slices.Contains(v.Features, api.FeatureIdentityChoice) {
		return r, err
	}
	if !r.KeepIdentity {
		return r, api.Errorf(api.Refused, "node %s cannot check that the other site has stopped serving the disks, "+
			"so you must choose their identities; nothing was changed", v.Node).
			WithHint("add --new-identity or --keep-identity; see lunarctl replica failover --help")
	}
	r.KeepIdentity = false
	return r, nil
}

// failoverEffects says in sentences what a failover stops and what it loses.
func failoverEffects(r *api.Replica, order api.FailoverReplica) ([]string, error) {
	images := strings.Join(r.Sources, ", ")
	splitBrain := fmt.Sprintf("If site %s is still running, its hosts continue to write there: stop them.", r.Site)
	merging := fmt.Sprintf(
		"Unless site %s confirms that it has stopped, the failover needs --new-identity or --keep-identity.", r.Site)
	switch {
	case order.NewIdentity:
		merging = "The disks get new identities, so hosts find them under new names."
	case order.KeepIdentity:
		merging = fmt.Sprintf("A host that reaches both sites treats their disks as the same disk: remove site %s's "+
			"portals from it.", r.Site)
	}
	switch {
	case r.Role == api.ReplicaPrimary:
		return []string{"This site is already the primary."}, nil
	case r.Role == api.ReplicaPromoting:
		return []string{"This site resumes its unfinished failover."}, nil
	case !order.Unplanned:
		var effects []string
		if r.Waiting > 0 {
			effects = []string{fmt.Sprintf("A backlog of %s is transferred first.", api.RoundSize(r.Waiting))}
		}
		return append(effects,
			fmt.Sprintf("Site %s stops serving the images, sends their last changes and becomes the standby.", r.Site),
			fmt.Sprintf("This site then serves them as %s. No write is lost.", images),
		), nil
	case r.Role != api.ReplicaStandby:
		return []string{
			fmt.Sprintf("This site keeps %s, and becomes the primary again.", images),
			fmt.Sprintf("Data that site %s has written since it took over will be missing here.", r.Site),
			splitBrain, merging,
		}, nil
	}
	point, doubt := unverifiedEffects(r, order)
	loss, err := failoverLoss(r, point)
	return append(doubt, loss, fmt.Sprintf("This site then serves the images as %s.", images), splitBrain, merging), err
}

// unverifiedEffects returns the point that an unplanned failover would use, or "" for the newest intact point. It says
// so if that point, or a newer point, is unverified.
func unverifiedEffects(r *api.Replica, order api.FailoverReplica) (point string, effects []string) {
	chosen := cmp.Or(order.Point, r.Newest)
	for _, p := range slices.Backward(r.Points) {
		switch {
		case !p.Unverified && p.Name == chosen:
			return order.Point, effects
		case !p.Unverified:
		case order.Unverified && (order.Point == p.Name || order.Point == ""):
			return p.Name, append(effects, "Point "+p.Name+" is unverified: a repair may have changed its data.")
		case p.Name == chosen:
			return order.Point, effects
		case len(effects) == 0:
			effects = []string{"The newer point " + p.Name + " is unverified: --unverified accepts it."}
		}
	}
	return order.Point, effects
}

// failoverLoss says what a standby lacks after an unplanned failover to a point; "" is the newest.
func failoverLoss(r *api.Replica, point string) (string, error) {
	const missing = "Data that site %s has written since point %s (%s) will be missing here."
	if point == "" || point == r.Newest {
		if r.Newest == "" {
			return "No intact point has arrived from site " + r.Site + ".", nil
		}
		return fmt.Sprintf(missing, r.Site, r.Newest, "at most the last "+display.AgeCell(r.BehindNS)), nil
	}
	i := slices.IndexFunc(r.Points, func(p api.ReplicaPoint) bool { return p.Name == point })
	if i < 0 {
		return "", api.Errorf(api.NotFound, "replica %s has no point %s at this site", r.Name, point).
			WithHint("lunarctl replica show %s", r.Name)
	}
	return fmt.Sprintf(missing, r.Site, point, "taken "+display.TimeCell(r.Points[i].Taken)), nil
}

func (c replicaCommands) releaseCommand() *cobra.Command {
	var r api.ReleaseReplica
	var yes bool
	cmd := c.verb("release NAME [--force] [--yes]", "Release the images and demote this site to standby",
		"lunarctl replica release vms", takes(c.replicaNames), func(ctx context.Context, args []string) error {
			effects := func(now *api.Replica) ([]string, error) { return releaseEffects(now, r), nil }
			if err := c.confirm(ctx, args[0], yes, "Release?", effects); err != nil {
				return err
			}
			done, err := awaitReplica(ctx, c, args[0], func() (api.Replica, error) {
				return c.client.ReleaseReplica(ctx, args[0], r)
			})
			return c.printRole(&done, err)
		})
	cmd.Long = `Unmap the replica's images and turn them into a point, so that this site can receive from the other
site. Run it at a stale site after an unplanned failover. No write is lost: the point is kept.`
	cmd.Flags().BoolVar(&r.Force, "force", false, "even if hosts are logged in; they lose the disks")
	cmd.Flags().BoolVar(&yes, "yes", false, "do not ask for confirmation")
	return cmd
}

// releaseEffects says in sentences what a release stops.
func releaseEffects(r *api.Replica, order api.ReleaseReplica) []string {
	if r.Role == api.ReplicaStandby {
		return []string{"This site is already a standby."}
	}
	if r.Role == api.ReplicaPromoting {
		return []string{"This ends the failover. The images created so far are kept, unmapped and with new identities."}
	}
	effects := []string{fmt.Sprintf("This site stops serving %s. The images' data is kept as a point.",
		strings.Join(r.Sources, ", "))}
	if order.Force {
		effects = append(effects, "Hosts that are logged in lose these disks immediately.")
	}
	if r.Role == api.ReplicaPrimary {
		effects = append(effects, "No site serves them until one of the two sites fails over.")
	}
	return effects
}

func (c replicaCommands) confirmCommand() *cobra.Command {
	var yes bool
	cmd := c.verb("confirm NAME [--yes]", "Confirm that this site is the only primary",
		"lunarctl replica confirm vms", takes(c.replicaNames), func(ctx context.Context, args []string) error {
			if err := c.confirm(ctx, args[0], yes, "Confirm?", confirmEffects); err != nil {
				return err
			}
			done, err := c.client.ChangeReplica(ctx, args[0], api.ChangeReplica{Confirm: true})
			return c.printRole(&done, err)
		})
	cmd.Long = `Resume a primary that is waiting for an administrator's confirmation: either it has --strict and the
other site does not respond, or its LUN or machine has changed.`
	cmd.Flags().BoolVar(&yes, "yes", false, "do not ask for confirmation")
	return cmd
}

// confirmEffects says in sentences what a confirmation risks.
func confirmEffects(r *api.Replica) ([]string, error) {
	return []string{
		fmt.Sprintf("This site serves %s, and sends its points to site %s.", strings.Join(r.Sources, ", "), r.Site),
		fmt.Sprintf("Make sure that site %s has not taken over, and that this site is not a copy of the primary.",
			r.Site),
	}, nil
}

// confirm prints the effects of an order on the replica as it is now. It fails unless the user agrees.
func (c replicaCommands) confirm(
	ctx context.Context, name string, yes bool, question string, effects func(*api.Replica) ([]string, error),
) error {
	if yes && c.json {
		return nil
	}
	r, err := c.client.Replica(ctx, name)
	if err != nil {
		return err
	}
	sentences, err := effects(&r)
	if err != nil {
		return err
	}
	refusal := api.Errorf(api.Refused, "nothing was changed").WithHint("--yes skips the confirmation")
	if c.json {
		refusal.Message += ": " + strings.Join(sentences, " ")
		return refusal
	}
	for _, sentence := range sentences {
		_, _ = display.Fprintf(c.err, "%s\n", sentence)
	}
	if !yes && !c.agrees(question) {
		return refusal
	}
	return nil
}

func (c replicaCommands) printRole(r *api.Replica, err error) error {
	if err != nil {
		return err
	}
	c.warn(r.Name, r.Warnings...)
	return c.printOne(r, "replica %s: this site is the %s", r.Name, r.Role)
}
