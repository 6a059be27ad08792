package main

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
)

const pointUsage = "a point's name, a prefix of it, or a date or time, which is in UTC unless an offset follows, " +
	"as in '2026-01-31 +01:00'; default: the newest"

func (c backupCommands) pinCommand(verb, short string) *cobra.Command {
	var r api.PinBackup
	var from destinationFlags
	cmd := c.verb(verb+" VOLUME --from DESTINATION [--point POINT] [--env-file FILE]", short, 1,
		func(ctx context.Context, args []string) (err error) {
			r.Volume = args[0]
			if r.From, r.EnvFile, err = from.resolve(); err != nil {
				return err
			}
			change := c.client.PinBackup
			if verb == "unpin" {
				change = c.client.UnpinBackup
			}
			done, err := change(ctx, r)
			if err != nil {
				return err
			}
			for _, w := range done.Warnings {
				c.notice("%s", w)
			}
			return c.printOne(done, "point %s is %sned", done.Point, verb)
		})
	from.add(cmd, "from")
	cmd.Flags().StringVar(&r.Point, "point", "", pointUsage)
	return cmd
}

func (c backupCommands) mapCommand() *cobra.Command {
	var r api.MapBackup
	var from destinationFlags
	cmd := c.verb("map VOLUME/PATH --from DESTINATION --allow INITIATOR... [--point POINT] [--limit D] [--env-file FILE]",
		"Serve an image of a restore point as a read-only LUN", 1, func(ctx context.Context, args []string) (err error) {
			r.Image = args[0]
			if r.From, r.EnvFile, err = from.resolve(); err != nil {
				return err
			}
			if len(r.Allow) == 0 {
				return usagef("--allow is required")
			}
			m, err := c.client.MapBackup(ctx, r)
			if err != nil {
				return err
			}
			for _, w := range m.Warnings {
				c.notice("%s", w)
			}
			return c.printOne(m, "%s of point %s is LUN 0 of %s on node %s\nafterwards: lunarctl backup unmap %s",
				m.Image, m.Point, m.Target, m.Node, m.ID)
		})
	cmd.Long = `Serve a backup directly from a folder, NFS or SMB, to recover single files without restoring the image.
The LUN has a new identity, and exists only on this node. Its point is pinned until the mapping ends: with
'lunarctl backup unmap', at --limit, or when the node stops. Reads are not verified; 'lunarctl backup verify --read all'
checks the files.`
	from.add(cmd, "from")
	fl := cmd.Flags()
	fl.StringVar(&r.Point, "point", "", pointUsage)
	fl.StringArrayVar(&r.Allow, "allow", nil, "an initiator that may log in; may be repeated")
	fl.DurationVar((*time.Duration)(&r.LimitNS), "limit", api.BackupLimit, "end the mapping after this time")
	return cmd
}

func (c backupCommands) unmapCommand() *cobra.Command {
	var force bool
	cmd := c.verb("unmap ID [--force]", "Remove the LUN of a mapped restore point", 1,
		func(ctx context.Context, args []string) error {
			if err := c.client.UnmapBackup(ctx, args[0], force); err != nil {
				return err
			}
			return c.printDone("mapping %s has ended", args[0])
		})
	cmd.Flags().BoolVar(&force, "force", false, "even if a host is logged in")
	return cmd
}

func (c backupCommands) mappings(ctx context.Context, _ []string) error {
	all, err := c.client.BackupMappings(ctx)
	if err != nil {
		return err
	}
	return printList(c.cli, all, "ID IMAGE POINT NODE UNTIL TARGET", func(m *api.BackupMapping) []string {
		return []string{m.ID, m.Image, m.Point, m.Node, timeCell(m.Until), m.Target}
	})
}
