package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
)

// backupCommands implements `lunarctl backup`.
type backupCommands struct{ *cli }

func (c backupCommands) command() *cobra.Command {
	begin := c.beginCommand()
	end := c.verb("end VOLUME|ID", "End a backup; specify its ID if the volume has several",
		"lunarctl backup end Volume1", takes(c.volumeNames), func(ctx context.Context, args []string) error {
			if err := c.client.EndBackup(ctx, args[0]); err != nil {
				return err
			}
			return c.printDone("the backup of %s has ended", args[0])
		})
	return noun("backup", "Back up and restore images, or serve them to a backup tool over NBD",
		c.runCommand(), c.pointsCommand(), c.restoreCommand(), c.deleteCommand(), c.pruneCommand(),
		c.verifyCommand(), c.exemptCommand(), destinationCommands(c).command(),
		c.pinCommand("pin", "Keep a restore point regardless of its retention",
			"lunarctl backup pin Volume1 --from /mnt/backup --point 2026-01-31"),
		c.pinCommand("unpin", "Let a pinned restore point expire",
			"lunarctl backup unpin Volume1 --from /mnt/backup --point 2026-01-31"),
		c.mapCommand(), c.unmapCommand(),
		c.verb("mappings", "List the mapped restore points", "lunarctl backup mappings", nil, c.mappings),
		begin, end,
		c.verb("list", "List the running backups", "lunarctl backup list", nil, c.list))
}

// backupFlags holds the flags of `backup begin` that do not map directly to the request.
type backupFlags struct {
	limit time.Duration
	keys  string
}

func (c backupCommands) beginCommand() *cobra.Command {
	var r api.BeginBackup
	var f backupFlags
	cmd := c.verb("begin VOLUME [--image V/PATH]... [--node N] [--since SNAPSHOT] [--snapshot S] [--attached] "+
		"[--limit D] [--bandwidth B] [--wait D] [--redirect] [--no-hooks] [--listen ADDRESS:PORT --keys DIR]",
		"Serve a point-in-time snapshot of a volume's images",
		"lunarctl backup begin Volume1 --snapshot tuesday --since monday\n"+
			"lunarctl backup begin Volume1 --image Volume1/vm1.img --listen 192.0.2.10:10810 --keys keys",
		takes(c.volumeNames), func(ctx context.Context, args []string) error {
			if (r.Listen == "") != (f.keys == "") {
				return usagef("--listen and --keys must be used together")
			}
			if err := rejectPipe(f.keys, "--keys"); err != nil {
				return err
			}
			r.Volume, r.LimitNS = args[0], f.limit.Nanoseconds()
			return c.beginBackup(ctx, r, f.keys)
		})
	cmd.Long = `Take a point-in-time snapshot of a volume's images and serve it read-only over NBD, for nbdcopy,
qemu-img and other tools. It is served on a unix socket of the node and, with --listen, over TLS.
The node becomes the volume's coordinator.

VMs, image changes and other backups are not interrupted. The backup ends with
'lunarctl backup end', at --limit, when the node stops or, with --attached, when this command exits.

With --snapshot, the snapshot is kept under that name if the backup is ended by
'lunarctl backup end'. The next backup can pass it to --since: the metadata context
qemu:dirty-bitmap:SNAPSHOT then reports the changed blocks.`
	fl := cmd.Flags()
	fl.StringArrayVar(&r.Images, "image", nil, "VOLUME/PATH, may be repeated; default: all images")
	fl.StringVar(&r.Node, "node", "",
		"node that coordinates the volume and serves the backup (default: the node that receives the request)")
	fl.StringVar(&r.Since, "since", "", "snapshot of the last backup: report the changes since then")
	fl.StringVar(&r.Snapshot, "snapshot", "", "keep the snapshot under this name")
	fl.BoolVar(&r.Attached, "attached", false, "stay in the foreground: the backup ends with this command")
	fl.DurationVar(&f.limit, "limit", api.BackupLimit, "end the backup after this time, even if it is still in use")
	addBandwidthFlag(fl, &r.Bandwidth, "read over NBD by all clients combined")
	fl.Duration("wait", api.BackupWait, "has no effect: image changes do not wait for a backup")
	fl.BoolVar(&r.Redirect, "redirect", false, "send all nodes' I/O through the coordinator during the backup")
	fl.BoolVar(&r.NoHooks, "no-hooks", false, "skip the images' hooks: applications are not quiesced for the snapshot")
	fl.StringVar(&r.Listen, "listen", "", "also serve over TLS at this address")
	fl.StringVar(&f.keys, "keys", "", "with --listen: folder for ca-cert.pem, client-cert.pem and client-key.pem")
	c.completeFlag(cmd, "since", c.snapshotsOfVolume)
	return cmd
}

func (c backupCommands) beginBackup(ctx context.Context, r api.BeginBackup, keys string) error {
	begun := func(b api.Backup) error {
		if err := saveKeys(keys, b.Keys); err != nil {
			return err
		}
		b.Keys = nil
		for _, w := range b.Warnings {
			c.notice("%s", w)
		}
		return c.showBackup(b, keys)
	}
	if !r.Attached {
		b, err := c.client.BeginBackup(ctx, r)
		if err != nil {
			return err
		}
		if err := begun(b); err != nil {
			return errors.Join(err, c.client.EndBackup(ctx, b.ID))
		}
		return nil
	}
	reason, err := c.client.AttachedBackup(ctx, r, begun)
	if err == nil {
		c.notice("the backup has ended: %s", reason)
	}
	return err
}

// saveKeys writes the TLS credentials under the file names that libnbd and QEMU expect.
func saveKeys(dir string, k *api.BackupKeys) error {
	if dir == "" || k == nil {
		return nil
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("--keys: %w", err)
	}
	for name, text := range map[string]string{"ca-cert.pem": k.CA, "client-cert.pem": k.Cert, "client-key.pem": k.Key} {
		at := filepath.Join(dir, name)
		if err := os.Remove(at); err != nil && !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("--keys: %w", err)
		}
		if err := os.WriteFile(at, []byte(text), 0o600); err != nil {
			return fmt.Errorf("--keys: %w", err)
		}
	}
	return nil
}

func (c backupCommands) showBackup(b api.Backup, keys string) error {
	if c.json {
		return c.printJSON(b)
	}
	err := c.printFields("Backup", b.ID, "Volume", b.Volume, "Node", b.Node, "Snapshot", b.Snapshot, "Since", b.Since,
		"Until", timeCell(b.Until), "Bandwidth", bandwidthCell(b.Bandwidth),
		"I/O held", pauseDuration(b.HoldNS).String())
	if err != nil {
		return err
	}
	_, _ = fmt.Fprintln(c.out)
	return printList(c.cli, b.Images, "IMAGE SIZE DATA CHANGED URI", func(i *api.BackupImage) []string {
		uri := i.URI
		if i.TLSURI != "" && keys != "" {
			uri = i.TLSURI + "?tls-certificates=" + keys
		}
		return []string{i.Image, api.RoundSize(i.Size), api.RoundSize(i.Data), changedCell(i), uri}
	})
}

func changedCell(i *api.BackupImage) string {
	if i.Changed == nil {
		return "-"
	}
	return api.RoundSize(*i.Changed)
}

func (c backupCommands) list(ctx context.Context, _ []string) error {
	all, err := c.client.Backups(ctx)
	if err != nil {
		return err
	}
	return printList(c.cli, all, "VOLUME ID NODE BEGUN UNTIL IMAGES DATA CHANGED READ SNAPSHOT SINCE TO", func(b *api.Backup) []string {
		var data, changed, read int64
		for i := range b.Images {
			data, read = data+b.Images[i].Data, read+b.Images[i].Read
			if n := b.Images[i].Changed; n != nil {
				changed += *n
			}
		}
		row := []string{b.Volume, b.ID, b.Node, timeCell(b.Begun), timeCell(b.Until), fmt.Sprint(len(b.Images)), api.RoundSize(data),
			api.RoundSize(changed),
			api.RoundSize(read), b.Snapshot, b.Since, b.To}
		if b.Since == "" {
			row[7] = "-"
		}
		if b.To != "" { // `job list` has its progress
			row[5], row[6], row[8] = "-", "-", "-"
		}
		return row
	})
}
