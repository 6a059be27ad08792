package main

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
)

// destinationFlags holds the flags that name a destination of backups.
type destinationFlags struct{ flag, location, envFile string }

func (f *destinationFlags) add(cmd *cobra.Command, flag string) {
	f.flag = flag
	cmd.Flags().StringVar(&f.location, flag, "", "dest:NAME, a folder of the node, restic:REPOSITORY or rclone:REMOTE:PATH")
	cmd.Flags().StringVar(&f.envFile, "env-file", "", envFileUsage)
}

// resolve returns the flags with absolute paths, since lunard has another working directory.
func (f *destinationFlags) resolve() (location, envFile string, err error) {
	if location = f.location; location == "" {
		return "", "", usagef("--%s is needed", f.flag)
	}
	if err := rejectPipe(location, "--"+f.flag); err != nil {
		return "", "", err
	}
	if first, _, _ := strings.Cut(location, "/"); !strings.Contains(first, ":") {
		location, err = filepath.Abs(location)
	}
	if err == nil && f.envFile != "" {
		envFile, err = filepath.Abs(f.envFile)
	}
	return location, envFile, err
}

func addDestinationTimeout(cmd *cobra.Command, ns *int64) {
	cmd.Flags().DurationVar((*time.Duration)(ns), "timeout", api.BackupTimeout,
		"time out if the destination makes no progress for this long")
}

func (c backupCommands) runCommand() *cobra.Command {
	var r api.RunBackup
	var to destinationFlags
	cmd := c.verb("run VOLUME --to DESTINATION [--image V/PATH]... [--keep RULES] [--series NAME] [--full] "+
		"[--compress] [--encrypt] [--no-hooks] [--bandwidth B] [--env-file FILE] [--timeout D]",
		"Create a restore point: a full backup first, then incremental backups",
		"lunarctl backup run Volume1 --to /mnt/backup --keep '7 daily, 4 weekly'\n"+
			"lunarctl backup run Volume1 --to rclone:offsite:lunar",
		takes(c.volumeNames), func(ctx context.Context, args []string) (err error) {
			r.Volume = args[0]
			if r.To, r.EnvFile, err = to.resolve(); err != nil {
				return err
			}
			var done api.BackupRun
			err = c.withProgress(ctx, r.Volume, func() (err error) { done, err = c.client.RunBackup(ctx, r); return err })
			if err = firstError(err, func() error { return c.showRun(done) }); err != nil || len(done.LeftOut) == 0 {
				return err
			}
			return api.Errorf(api.Failed, "point %s lacks %s", done.Point.Name, strings.Join(done.LeftOut, ", "))
		})
	cmd.Long = `Take a snapshot of a volume's images and write it to a destination, as qcow2 files that qemu-img
alone can restore. The first run copies all data, later runs only the changes. Each file is read
back and verified. The next run resumes an interrupted one. The destination must exist.`
	to.add(cmd, "to")
	addDestinationTimeout(cmd, &r.TimeoutNS)
	addTakeOver(cmd, &r.TakeOver)
	addFormatFlags(cmd, &r.Compress, &r.Encrypt)
	fl := cmd.Flags()
	fl.StringArrayVar(&r.Images, "image", nil, "VOLUME/PATH, may be repeated; default: all images")
	fl.StringVar(&r.Keep, "keep", "",
		`points to keep, by count ("7 daily, 4 weekly") or by age ("2 weeks", "within 30d"); default: all`)
	fl.StringVar(&r.Series, "series", "",
		"the series of points that --keep applies to; default: the points with the same --image")
	addBandwidthFlag(fl, &r.Bandwidth, "read from the volume")
	fl.BoolVar(&r.Full, "full", false, "copy all data, and start a new chain")
	fl.BoolVar(&r.NoHooks, "no-hooks", false, "skip the images' hooks")
	return cmd
}

func (c backupCommands) showRun(r api.BackupRun) error {
	for _, w := range r.Warnings {
		c.notice("%s", w)
	}
	if c.json {
		return c.printJSON(r)
	}
	if len(r.Spared) > 0 {
		c.notice(
			"to free the retained copies of a deleted image: lunarctl backup delete VOLUME/PATH --from DESTINATION")
	}
	err := c.printFields("Point", r.Point.Name, "Continued", r.Continued, "Read", api.RoundSize(r.Read),
		"I/O held", pauseDuration(r.HoldNS).String(), "Expired", strings.Join(r.Expired, ", "),
		"Spared", strings.Join(r.Spared, ", "))
	if err != nil {
		return err
	}
	_, _ = fmt.Fprintln(c.out)
	return printList(c.cli, r.Point.Images, backupFileColumns, backupFileRow)
}

const backupFileColumns = "IMAGE SIZE STORED KIND FILE"

func backupFileRow(f *api.BackupFile) []string {
	kind := "increment"
	if f.Full {
		kind = "full"
	}
	if f.Damaged {
		kind = "DAMAGED"
	}
	return []string{f.Image, api.RoundSize(f.Size), api.RoundSize(f.Stored), kind, f.File}
}

func (c backupCommands) pointsCommand() *cobra.Command {
	var from destinationFlags
	cmd := c.verb("points [VOLUME[/PATH]] --from DESTINATION [--env-file FILE]",
		"List the restore points at a destination",
		"lunarctl backup points Volume1 --from /mnt/backup", takes(c.volumeNames),
		func(ctx context.Context, args []string) error {
			location, envFile, err := from.resolve()
			if err != nil {
				return err
			}
			l, err := c.listPointsInScope(ctx, location, envFile, strings.Join(args, ""))
			if err == nil && len(l.Points) == 0 && !strings.Contains(strings.Join(args, ""), "/") {
				c.notice("found no points: Lunar looks directly below %s, in folders named VOLUME-ID with an ID "+
					"of 16 characters; restore a renamed folder's original name, or run the command on a node "+
					"and specify the folder itself", location)
			}
			return firstError(err, func() error { return c.showListing(l) })
		})
	cmd.Args = cobra.MaximumNArgs(1)
	from.add(cmd, "from")
	return cmd
}

// listPointsInScope lists the points of a volume, an image or a folder. The node follows an image through renames,
// but knows no folders.
func (c backupCommands) listPointsInScope(ctx context.Context, from, envFile, name string) (api.BackupListing, error) {
	scope := parseListScope([]string{name})
	if scope.path != "" && !strings.HasSuffix(name, "/") {
		if l, err := c.client.BackupListing(ctx, from, envFile, name); err != nil || len(l.Points) > 0 {
			return l, err
		}
	}
	l, err := c.client.BackupListing(ctx, from, envFile, scope.volume)
	l.Points = scope.filterPoints(l.Points)
	return l, err
}

func (c backupCommands) showListing(l api.BackupListing) error {
	for _, w := range l.Warnings {
		c.notice("%s", w)
	}
	told := map[[2]string]bool{}
	for _, p := range l.Points {
		if p.Pinned && !c.json {
			c.notice("point %s is pinned", p.Name)
		}
		for _, f := range p.Images {
			if names := [2]string{f.Image, f.Now}; f.Now != "" && f.Now != f.Image && !told[names] && !c.json {
				told[names] = true
				c.notice("%s is now %s", f.Image, f.Now)
			}
		}
	}
	if err := c.showPoints(l.Points); err != nil || len(l.Unread) == 0 {
		return err
	}
	var reasons []string
	for _, f := range l.Unread {
		reasons = append(reasons, "folder "+f.Folder+" is not listed: "+f.Reason)
	}
	return api.Errorf(api.Failed, "%s", strings.Join(reasons, "; ")).
		WithHint("specify the folder instead of VOLUME, with the --env-file that contains its password")
}

func (c backupCommands) showPoints(all []api.BackupPoint) error {
	if c.json {
		return c.printJSON(all)
	}
	var rows [][]string
	for _, p := range all {
		for i := range p.Images {
			rows = append(rows, append([]string{p.Name, p.Series}, backupFileRow(&p.Images[i])...))
		}
		if len(p.Images) == 0 {
			rows = append(rows, []string{p.Name, p.Series, "(no images on " + p.Volume + ")", "", "", "", ""})
		}
		if p.SetupDamaged {
			rows = append(rows, []string{p.Name, p.Series, "(setup)", "", "", "DAMAGED", ""})
		}
	}
	return printList(c.cli, rows, "POINT SERIES "+backupFileColumns, func(row *[]string) []string { return *row })
}

func (c backupCommands) restoreCommand() *cobra.Command {
	var r api.RestoreBackup
	var inPlace, force bool
	var from destinationFlags
	var whole volumeRestoreFlags
	cmd := c.verb("restore VOLUME[/PATH] --from DESTINATION [--point POINT] [--as VOLUME[/PATH]] "+
		"[--in-place [--force]] [--dry-run] [--images-only] [--skip-damaged] [--approve] [--reuse] "+
		"[--bandwidth B] [--env-file FILE] [--timeout D]",
		"Restore a volume with its setup, or one image",
		"lunarctl backup restore Volume1 --from /mnt/backup --dry-run\n"+
			"lunarctl backup restore Volume1/vm1.img --from /mnt/backup --point 2026-01-31\n"+
			"lunarctl backup restore Volume1/vm1.img --from /mnt/backup --in-place",
		takes(c.imageNames), func(ctx context.Context, args []string) (err error) {
			r.Image = args[0]
			if r.From, r.EnvFile, err = from.resolve(); err != nil {
				return err
			}
			switch isImage := strings.Contains(r.Image, "/"); {
			case force && !inPlace:
				return usagef("--force requires --in-place")
			case inPlace && !isImage:
				return usagef("--in-place is for one image: write VOLUME/PATH")
			case !isImage:
				return c.restoreVolume(ctx, &r, whole)
			case whole != volumeRestoreFlags{}:
				return usagef("--reuse, --dry-run, --images-only, --skip-damaged and --approve are for a whole volume")
			case inPlace:
				return c.restoreInPlace(ctx, api.RestoreInPlace{RestoreBackup: r, Force: force})
			}
			var image api.Image
			err = c.withProgress(ctx, r.Image, func() (err error) { image, err = c.client.RestoreBackup(ctx, r); return err })
			for _, w := range image.Warnings {
				c.notice("%s", w)
			}
			switch {
			case err != nil:
				return err
			case c.json:
				return c.printJSON(image)
			}
			return c.printDone("%s is restored as %s, from %s", r.Image, image.Name(), image.RestoredFrom)
		})
	whole.add(cmd)
	addBandwidthFlag(cmd.Flags(), &r.Bandwidth, "written to the volume")
	from.add(cmd, "from")
	addDestinationTimeout(cmd, &r.TimeoutNS)
	cmd.Flags().StringVar(&r.Point, "point", "", pointUsage)
	cmd.Flags().StringVar(&r.As, "as", "",
		"the volume to restore into, or the new image; default: the same volume, or the image's name plus the "+
			"point's name")
	cmd.Flags().BoolVar(&inPlace, "in-place", false,
		"overwrite the image, or the image named by --as; hosts still see the same disk")
	cmd.Flags().BoolVar(&force, "force", false,
		"replace the image even if hosts are logged in or, with --point, names were swapped")
	return cmd
}
