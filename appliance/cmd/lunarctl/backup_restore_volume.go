package main

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
	"lunar/appliance/internal/terminal"
)

// volumeRestoreFlags holds the flags of `backup restore` that are for a whole volume.
type volumeRestoreFlags struct{ dryRun, imagesOnly, skipDamaged, approve, reuse bool }

func (f *volumeRestoreFlags) add(cmd *cobra.Command) {
	fl := cmd.Flags()
	fl.BoolVar(&f.dryRun, "dry-run", false, "for a volume: show what would be restored, and change nothing")
	fl.BoolVar(&f.imagesOnly, "images-only", false, "for a volume: restore the images as new disks, without the setup")
	fl.BoolVar(&f.skipDamaged, "skip-damaged", false,
		"for a volume: if a copy is damaged, use an earlier copy or skip the image")
	fl.BoolVar(&f.reuse, "reuse", false, "for a volume: restore LUNs whose numbers other disks have retired; "+
		"hosts that still have those disks' devices corrupt the restored disks")
	fl.BoolVar(&f.approve, "approve", false, "for a volume: enable its hooks and schedules immediately")
}

// restoreVolume shows the plan, and then restores that very point.
func (c backupCommands) restoreVolume(ctx context.Context, of *api.RestoreBackup, f volumeRestoreFlags) error {
	if f.approve && (f.dryRun || f.imagesOnly) {
		return usagef("--approve cannot be combined with --dry-run or --images-only")
	}
	r := api.RestoreVolume{Volume: of.Image, From: of.From, EnvFile: of.EnvFile, Point: of.Point, As: of.As,
		TimeoutNS: of.TimeoutNS, Bandwidth: of.Bandwidth,
		ImagesOnly: f.imagesOnly, SkipDamaged: f.skipDamaged, Reuse: f.reuse, DryRun: true}
	r.AsOfPoint = new(of.Point != "") // a backup between the plan and the restore must not change it
	plan, err := c.client.RestoreVolume(ctx, r)
	if err == nil {
		err = c.showPlan(&plan)
	}
	if err != nil {
		return err
	}
	done := plan
	if !f.dryRun {
		r.Volume, r.Point, r.DryRun = plan.Folder, plan.Point, false
		err = c.withProgress(ctx, r.Volume, func() (err error) { done, err = c.client.RestoreVolume(ctx, r); return err })
	}
	if err == nil {
		err = c.showRestored(&plan, &done, f.dryRun)
	}
	switch {
	case err != nil || f.dryRun:
		return err
	case done.Waiting.Digest == "":
	case f.approve:
		err = c.approve(ctx, &plan.Waiting, api.ApproveSetup{})
	default:
		c.notice("its hooks and schedules are disabled until you approve them: lunarctl volume approve %s", done.Volume)
	}
	if err == nil && len(done.LeftOut) > 0 {
		return api.Errorf(api.Failed, "folder %s has no good copy of %s", done.Folder, strings.Join(done.LeftOut, ", "))
	}
	for _, im := range done.Elsewhere {
		if err == nil && im.Conflict {
			return api.Errorf(api.Failed, "%s is not restored: %s", im.Image, im.Reason)
		}
	}
	return err
}

func (c backupCommands) showPlan(plan *api.VolumeRestore) error {
	for _, w := range plan.Warnings {
		c.notice("%s", w)
	}
	if c.json {
		return nil
	}
	err := c.printFields("Point", plan.Point+" in "+plan.Folder, "Taken", timeCell(plan.Taken), "Onto", plan.Volume,
		"Space", fmt.Sprintf("at most %s of %s free", api.RoundSize(plan.Needed), api.RoundSize(plan.Free)),
		"Auto-grow", yesOrEmpty(plan.AutoGrow), "Without a copy", strings.Join(plan.LeftOut, ", "))
	return firstError(err, func() error { return c.screen().RestorePlan(plan) })
}

func (c backupCommands) showRestored(plan, done *api.VolumeRestore, dryRun bool) error {
	for _, w := range done.Warnings {
		if !slices.Contains(plan.Warnings, w) {
			c.notice("%s", w)
		}
	}
	for i := range done.Targets {
		if t := &done.Targets[i]; t.Closed {
			c.notice("%s", closedTargetAdvice(t))
		}
	}
	if dryRun {
		return c.printOne(done, "\nnothing was changed")
	}
	return c.printOne(done, "\nvolume %s is restored from point %s: %s, %s", done.Volume, done.Point,
		plural(len(done.Images), "image"), plural(len(done.Targets), "target"))
}

func closedTargetAdvice(t *api.RestoredTarget) display.Text {
	const command = "\n  lunarctl target chap %s --user %s"
	text := display.Sprintf("the backup lacks a CHAP secret, so target %s refuses all logins until you set it:",
		t.Name) +
		display.Sprintf(command, t.Name, terminal.ShellWord(t.CHAP.User))
	if t.CHAP.MutualUser != "" {
		text += display.Sprintf(command+" --mutual", t.Name, terminal.ShellWord(t.CHAP.MutualUser))
	}
	return text
}
