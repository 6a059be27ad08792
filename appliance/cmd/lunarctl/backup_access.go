package main

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
)

const pointUsage = "a point's name, a prefix of it, or a date or time, which is in UTC unless an offset follows, " +
	"as in '2026-01-31 +01:00'; default: the newest"

func (c backupCommands) pinCommand(verb, short, example string) *cobra.Command {
	var r api.PinBackup
	var from destinationFlags
	cmd := c.verb(verb+" VOLUME --from DESTINATION [--point POINT] [--env-file FILE]", short, example, takes(c.volumeNames),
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
	var overlaySize string
	cmd := c.verb("map VOLUME/PATH --from DESTINATION --allow HOST... [--point POINT] [--limit D] "+
		"[--read-only | --overlay-size SIZE] [--no-chap] [--env-file FILE]",
		"Serve an image of a restore point as a temporary LUN",
		"lunarctl backup map Volume1/db.img --from /mnt/backup --allow iqn.1993-08.org.debian:01:host1",
		takes(c.imageNames), func(ctx context.Context, args []string) (err error) {
			r.Image = args[0]
			if r.From, r.EnvFile, err = from.resolve(); err != nil {
				return err
			}
			if len(r.Allow) == 0 {
				return usagef("--allow is required")
			}
			if overlaySize != "" {
				if r.OverlaySize, err = api.ParseSize(overlaySize); err != nil || r.OverlaySize == 0 {
					return usagef("--overlay-size needs a size, such as 4GiB")
				}
			}
			if r.CHAP, err = c.generateCHAP(ctx, &r.NoCHAP); err != nil {
				return err
			}
			m, err := c.client.MapBackup(ctx, r)
			if err != nil {
				return err
			}
			for _, w := range m.Warnings {
				c.notice("%s", w)
			}
			writes := "it is read-only, so files can be outdated until their file system's journal is replayed on a copy"
			if m.OverlaySize > 0 {
				writes = "writes are temporary: up to " + api.RoundSize(m.OverlaySize) +
					", discarded when the mapping ends"
			}
			return c.printOne(mappedBackup{m, r.CHAP},
				"%s of point %s is LUN 0 of %s on node %s\n%s%s\nafterwards: lunarctl backup unmap %s",
				m.Image, m.Point, m.Target, m.Node, writes, loginText(m.Target, r.CHAP), m.ID)
		})
	cmd.Long = `Serve a backup from any destination but restic, to recover single files without restoring the image.
The LUN has a new identity, and exists only on this node. Its point is pinned until the mapping ends: with
'lunarctl backup unmap', at --limit, or when the node stops.

Writes go to a temporary overlay, so that mounting a file system replays its journal. They never reach the backup, and
are discarded when the mapping ends. Reads are verified, and a damaged block gives an I/O error. Files that release 0.8
or earlier wrote are read completely before their first mapping.`
	from.add(cmd, "from")
	fl := cmd.Flags()
	fl.StringVar(&r.Point, "point", "", pointUsage)
	fl.StringArrayVar(&r.Allow, "allow", nil, "an initiator, host or host group that may log in; may be repeated")
	fl.BoolVar(&r.NoCHAP, "no-chap", false, noCHAPUsage)
	fl.BoolVar(&r.ReadOnly, "read-only", false, "refuse writes, which also prevents the replay of a journal")
	fl.StringVar(&overlaySize, "overlay-size", "",
		"the most that hosts may write; default: "+api.RoundSize(api.DefaultOverlaySize))
	fl.DurationVar((*time.Duration)(&r.LimitNS), "limit", api.BackupLimit, "end the mapping after this time")
	return cmd
}

func (c backupCommands) unmapCommand() *cobra.Command {
	var force bool
	cmd := c.verb("unmap ID [--force]", "Remove the LUN of a mapped restore point",
		"lunarctl backup unmap 5f0c2a9e41d7b386", takes(noWords), func(ctx context.Context, args []string) error {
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
	for _, m := range all {
		for _, w := range m.Warnings {
			c.notice("mapping %s: %s", m.ID, w)
		}
	}
	return printList(c.cli, all, "ID IMAGE POINT NODE UNTIL TARGET OVERLAY", func(m *api.BackupMapping) []string {
		overlay := "read-only"
		if m.OverlaySize > 0 {
			overlay = api.RoundSize(m.OverlayUsed) + "/" + api.RoundSize(m.OverlaySize)
		}
		return []string{m.ID, m.Image, m.Point, m.Node, timeCell(m.Until), m.Target, overlay}
	})
}
