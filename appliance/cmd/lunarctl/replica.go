package main

import (
	"context"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
	"lunar/appliance/internal/words"
)

// replicaCommands implements `lunarctl replica`.
type replicaCommands struct{ *cli }

func (c replicaCommands) command() *cobra.Command {
	cmd := noun("replica", "Keep copies of images at a second site, and fail over to them",
		c.createCommand(), c.setCommand(), c.seedCommand(), c.deleteCommand(),
		c.testCommand(), c.failoverCommand(), c.releaseCommand(), c.confirmCommand(),
		c.verb("list", "List the replicas and their replication lag", "lunarctl replica list", nil, c.list),
		c.verb("show NAME", "Show a replica and its points at this site",
			"lunarctl replica show vms", takes(c.replicaNames), c.show),
		c.verb("run NAME", "Take a point now, and wait until the other site has it",
			"lunarctl replica run vms", takes(c.replicaNames), c.runNow),
		c.verb("verify NAME", "Compare all data with the standby, and repair the standby",
			"lunarctl replica verify vms", takes(c.replicaNames), c.verify),
		c.verb("pin NAME POINT", "Keep a point from expiring at this site",
			"lunarctl replica pin vms 1.2.f487a81f", takes(c.replicaNames, c.replicaPoints), c.pin),
		c.verb("unpin NAME POINT", "Let a pinned point expire, and clear its alerts",
			"lunarctl replica unpin vms 1.2.f487a81f", takes(c.replicaNames, c.replicaPoints), c.unpin),
		c.verb("pause NAME", "Pause replication until it is resumed",
			"lunarctl replica pause vms", takes(c.replicaNames), c.setPaused(true)),
		c.verb("resume NAME", "Resume a paused replica",
			"lunarctl replica resume vms", takes(c.replicaNames), c.setPaused(false)))
	cmd.Long = `A replica is a group of images replicated between two paired sites. The primary serves them to its
hosts and sends their changes. The standby keeps points: each is a point-in-time copy of all the
images.`
	return cmd
}

func (c replicaCommands) list(ctx context.Context, _ []string) error {
	all, err := c.client.Replicas(ctx)
	if err != nil {
		return err
	}
	err = printList(c.cli, all, display.ReplicaHeader, display.ReplicaRow)
	for i := range all {
		if all[i].Problem != "" {
			c.warn(all[i].Name, all[i].Problem)
		}
		c.warn(all[i].Name, all[i].Warnings...)
	}
	return err
}

func (c replicaCommands) show(ctx context.Context, args []string) error {
	r, err := c.client.Replica(ctx, args[0])
	switch {
	case err != nil:
		return err
	case c.json:
		return c.printJSON(r)
	}
	c.warn(r.Name, r.Warnings...)
	return c.screen().Replica(&r)
}

func (c replicaCommands) runNow(ctx context.Context, args []string) error {
	p, err := awaitReplica(ctx, c, args[0], func() (api.ReplicaPoint, error) {
		return c.client.RunReplica(ctx, args[0])
	})
	if err != nil {
		return err
	}
	return c.printOne(p, "replica %s: point %s has arrived: %s changed, %s on the link", args[0], p.Name,
		api.RoundSize(p.Changed), api.RoundSize(p.Wire))
}

func (c replicaCommands) verify(ctx context.Context, args []string) error {
	v, err := awaitReplica(ctx, c, args[0], func() (api.ReplicaVerification, error) {
		return c.client.VerifyReplica(ctx, args[0])
	})
	if err != nil {
		return err
	}
	c.warn(args[0], v.Findings...)
	if err := c.printOne(v, "replica %s: %s", args[0], v.Summary()); err != nil || v.Failed == 0 {
		return err
	}
	return api.Errorf(api.Failed, "%s could not be verified", words.Count(v.Failed, "image"))
}

func (c replicaCommands) pin(ctx context.Context, args []string) error {
	if err := c.client.PinReplicaPoint(ctx, args[0], args[1]); err != nil {
		return err
	}
	return c.printDone("point %s of replica %s is pinned at this site", args[1], args[0])
}

func (c replicaCommands) unpin(ctx context.Context, args []string) error {
	if err := c.client.UnpinReplicaPoint(ctx, args[0], args[1]); err != nil {
		return err
	}
	return c.printDone("point %s of replica %s is unpinned at this site", args[1], args[0])
}

func (c replicaCommands) seedCommand() *cobra.Command {
	var r api.SeedReplica
	var from destinationFlags
	cmd := c.verb("seed NAME --from DESTINATION [--env-file FILE] [--volume VOLUME] [--point POINT]",
		"Seed a standby's first copy from a backup",
		"lunarctl replica seed shop --from /mnt/carried", takes(c.replicaNames),
		func(ctx context.Context, args []string) (err error) {
			if r.From, r.EnvFile, err = from.resolve(); err != nil {
				return err
			}
			seeded, err := awaitReplica(ctx, c, args[0], func() (api.SeededReplica, error) {
				return c.client.SeedReplica(ctx, args[0], r)
			})
			if err != nil {
				return err
			}
			c.warn(args[0], seeded.Warnings...)
			return c.printOne(seeded, "replica %s is seeded with %s; at the primary: lunarctl replica resume %s",
				args[0], words.Count(len(seeded.Images), "image"), args[0])
		})
	cmd.Long = `Read the images from a backup, for example on a portable disk, so that the first point sends only
the differences. Create the replica with --paused, run this at the standby, and then resume it.`
	from.add(cmd, "from")
	cmd.Flags().StringVar(&r.Volume, "volume", "", "the volume's name in the backup (default: its name at the primary)")
	cmd.Flags().StringVar(&r.Point, "point", "", "the backup's restore point (default: the newest)")
	return cmd
}

func (c replicaCommands) deleteCommand() *cobra.Command {
	var point string
	var force bool
	var cmd *cobra.Command
	cmd = c.verb("delete NAME [--point POINT] [--force]", "Delete a replica or one point, at this site only",
		"lunarctl replica delete vms", takes(c.replicaNames), func(ctx context.Context, args []string) error {
			if !cmd.Flags().Changed("point") {
				return c.remove(ctx, args[0], force)
			}
			if point == "" { // an unset variable of a script must not delete all points
				return usagef("--point is empty")
			}
			if err := c.client.DeleteReplicaPoint(ctx, args[0], point, force); err != nil {
				return err
			}
			return c.printDone("point %s of replica %s is deleted at this site", point, args[0])
		})
	cmd.Long = "Delete a replica and its points at this site. Images are kept, and the other site is not changed."
	cmd.Flags().StringVar(&point, "point", "", "delete only this point")
	cmd.Flags().BoolVar(&force, "force", false, "even if a point may hold this site's only copy of some data")
	c.completeFlag(cmd, "point", c.replicaPoints)
	return cmd
}

func (c replicaCommands) remove(ctx context.Context, name string, force bool) error {
	err := c.client.DeleteReplica(ctx, name, force)
	if api.CodeOf(err) == api.NotFound {
		return c.printDone("there is no replica %s: nothing to delete", name)
	}
	if err != nil {
		return err
	}
	return c.printDone("replica %s and its points are deleted at this site; the other site keeps its own", name)
}

// warn prints texts about a replica to standard error. With --json they are part of the result instead.
func (c replicaCommands) warn(name string, texts ...string) {
	if c.json {
		return
	}
	for _, text := range texts {
		c.notice("replica %s: %s", name, text)
	}
}

// awaitReplica makes a call that may take long, and shows the replica's progress meanwhile.
func awaitReplica[T any](
	ctx context.Context, c replicaCommands, name string, call func() (T, error),
) (result T, err error) {
	err = c.withProgress(ctx, "replica "+name, func() (err error) {
		result, err = call()
		return err
	})
	return result, err
}

func (c *cli) replicaNames(ctx context.Context, _ []string) ([]string, error) {
	return namesOf(c.client.Replicas(ctx))(func(r *api.Replica) string { return r.Name })
}

// replicaPoints returns the points of the replica in the first argument.
func (c *cli) replicaPoints(ctx context.Context, before []string) ([]string, error) {
	if len(before) == 0 {
		return nil, nil
	}
	r, err := c.client.Replica(ctx, before[0])
	return namesOf(r.Points, err)(func(p *api.ReplicaPoint) string { return p.Name })
}

func (c *cli) siteNames(ctx context.Context, _ []string) ([]string, error) {
	return namesOf(c.client.Sites(ctx))(func(s *api.Site) string { return s.Name })
}
