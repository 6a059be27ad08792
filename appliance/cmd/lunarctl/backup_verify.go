package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
	"lunar/internal/values"
)

// readShare is the value of --read, in percent.
type readShare int

// Set implements pflag.Value.
func (s *readShare) Set(text string) error {
	number, isPercent := strings.CutSuffix(cmp.Or(map[string]string{"all": "100%", "none": "0%"}[text], text), "%")
	percent, err := values.ParseNumber(number)
	if !isPercent || err != nil || percent < 0 || percent > 100 {
		return errors.New("use all, none, or a percentage from 1% to 100%")
	}
	*s = readShare(percent)
	return nil
}

// String implements pflag.Value.
func (s *readShare) String() string {
	if *s == 0 {
		return ""
	}
	return fmt.Sprintf("%d%%", *s)
}

// Type implements pflag.Value.
func (*readShare) Type() string { return "share" }

func addReadFlag(cmd *cobra.Command, percent *int) {
	cmd.Flags().Var((*readShare)(percent), "read",
		"verify by reading all files, or the next portion of them, such as 10% (default: none, only the catalog)")
}

func (c backupCommands) verifyCommand() *cobra.Command {
	r := api.VerifyBackup{Report: true}
	var from destinationFlags
	cmd := c.verb("verify [VOLUME] --from DESTINATION [--read all|PERCENT%] [--bandwidth B] "+
		"[--env-file FILE] [--timeout D]",
		"Check that a destination's points can be restored",
		"lunarctl backup verify --from /mnt/backup\n"+
			"lunarctl backup verify Volume1 --from /mnt/backup --read 10%",
		takes(c.volumeNames), func(ctx context.Context, args []string) (err error) {
			r.Volume = strings.Join(args, "")
			if r.From, r.EnvFile, err = from.resolve(); err != nil {
				return err
			}
			var v api.BackupVerification
			err = c.withProgress(ctx, cmp.Or(r.Volume, r.From), func() (err error) {
				v, err = c.client.VerifyBackup(ctx, r)
				return err
			})
			return firstError(err, func() error { return cmp.Or(c.showVerification(&v, r.ReadPercent), v.Err()) })
		})
	cmd.Long = `Check that every file of every point is at the destination, with the correct size. --read also reads
the files and compares their checksums: all of them, or a percentage, in which case each run
continues where the previous run ended. Damage is recorded, so the next backup copies in full. Any
--read also reads the files that are marked as damaged, and clears the marks of the intact files.
The command exits with 1 if anything is damaged or could not be checked. It needs neither the volume
nor the cluster that wrote the backups.`
	cmd.Args = cobra.MaximumNArgs(1)
	from.add(cmd, "from")
	addDestinationTimeout(cmd, &r.TimeoutNS)
	addReadFlag(cmd, &r.ReadPercent)
	addBandwidthFlag(cmd.Flags(), &r.Bandwidth, "read from the destination")
	return cmd
}

func (c backupCommands) showVerification(v *api.BackupVerification, percent int) error {
	for _, w := range v.Warnings {
		c.notice("%s", w)
	}
	if c.json {
		return c.printJSON(v)
	}
	err := printList(c.cli, v.Volumes, "FOLDER POINTS NEWEST FILES STORED READ", func(f *api.VerifiedVolume) []string {
		return []string{f.Folder, strconv.Itoa(f.Points), display.TimeCell(f.Newest), strconv.Itoa(f.Files),
			api.RoundSize(f.Stored), api.RoundSize(f.Read)}
	})
	for _, f := range v.Faults {
		verdict := map[bool]string{false: "Not checked", true: "Damaged"}[f.Damaged]
		_, _ = fmt.Fprintln(c.out)
		err = cmp.Or(err,
			c.printFields(verdict, cmp.Or(f.Image, f.File), "Points", strings.Join(f.Points, ", "), "Reason", f.Reason))
	}
	switch {
	case err != nil || !v.OK:
		return err
	case percent == 0:
		return c.printDone("ok: no file is missing; their data was not read (--read all)")
	case percent < 100:
		return c.printDone("ok: no file is missing, and the files that were read are intact")
	}
	return c.printDone("ok: all files are intact")
}

func (c backupCommands) exemptCommand() *cobra.Command {
	var undo bool
	cmd := c.verb("exempt VOLUME/PATH [--clear]", "Mark an image as needing no backup schedule",
		"lunarctl backup exempt Volume1/swap.img", takes(c.imageNames),
		func(ctx context.Context, args []string) error {
			image, err := c.client.ChangeImage(ctx, args[0], api.ChangeImage{BackupExempt: new(!undo)})
			text := map[bool]string{false: "%s needs no backup", true: "%s needs a backup again"}[undo]
			return firstError(err, func() error { return c.printOne(image, text, args[0]) })
		})
	cmd.Long = `Once a volume has a backup schedule, the status reports its mapped images that no backup schedule
covers. This command exempts an image from that check. A schedule that covers the image still backs
it up.`
	cmd.Flags().BoolVar(&undo, "clear", false, "remove the exemption")
	return cmd
}
