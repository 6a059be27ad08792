package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
	"lunar/appliance/internal/terminal"
)

func (c volumeCommands) repairCommand() *cobra.Command {
	var r api.Repair
	var offline bool
	cmd := c.verb("repair VOLUME [--check-only [--offline]|--no-check] [--defragment VOLUME/PATH]... [--unshare] "+
		"[--trim] [--bandwidth B] [--wait] [--force]",
		"Check a volume, and repair it when needed; I/O waits and does not fail",
		"lunarctl volume repair Volume1 --check-only\n"+
			"lunarctl volume repair Volume1 --trim --defragment Volume1/vm1.img",
		takes(c.volumeNames),
		func(ctx context.Context, args []string) error { return c.repair(ctx, args[0], r, offline) })
	cmd.Long = `Check a volume's file system, and repair it if it is damaged. This runs on the coordinator.

All nodes' I/O is redirected meanwhile, with the reason Maintenance. Then the volume is unmounted,
checked, repaired, and mounted again; I/O is paused during that time, and the command prints the
duration. I/O waits for 40 seconds at most, unless --wait is given. The command estimates the pause
first, and refuses a check that would take longer. It also aborts a check that reaches the limit,
and does not begin a repair that would. A repair that has begun to write is always completed: by
this node, or by the next coordinator. Afterwards, Lunar validates the copy-before-write snapshots.
The result counts those that are damaged or unverified, and the images that were moved to lost+found.

If the coordinator's kernel has XFS online scrub, --check-only leaves the volume mounted and locks
only one file or allocation group at a time. This online check is less thorough. If it cannot cover
the whole volume, the offline check runs instead. --offline or --wait always selects the offline
check.

--defragment merges the extents of an image while it is in use; specify it once for each image. With
--unshare it also copies fragmented regions that snapshots or clones share, which takes space.
--trim tells the device which blocks the file system does not use. None of these flags redirects
I/O.`
	f := cmd.Flags()
	f.BoolVar(&r.CheckOnly, "check-only", false, "look for damage and change nothing")
	f.BoolVar(&offline, "offline", false, "unmount for --check-only even if the kernel can check online; more thorough")
	f.BoolVar(&r.NoCheck, "no-check", false, "skip the check: the volume remains mounted")
	f.StringArrayVar(&r.Defragment, "defragment", nil, "defragment this image, VOLUME/PATH")
	f.BoolVar(&r.Unshare, "unshare", false, "defragment shared blocks too; it stops at 5 % of free space")
	f.BoolVar(&r.Trim, "trim", false, "tell the device which blocks are not used")
	addBandwidthFlag(f, &r.Bandwidth, "that --defragment moves and --trim covers")
	f.BoolVar(&r.Wait, "wait", false, "pause I/O for as long as necessary: I/O fails after a minute")
	f.BoolVar(&r.Force, "force", false,
		"discard a log that cannot be replayed, and zero metadata in bad sectors: recent changes or images can be lost")
	c.completeFlag(cmd, "defragment", c.imageNames)
	return cmd
}

func (c volumeCommands) repair(ctx context.Context, volume string, r api.Repair, offline bool) error {
	r.Online = r.CheckOnly && !offline && !r.Wait
	line := repairProgress{c: c.cli, terminal: terminal.Is(c.err), began: time.Now()}
	result, err := c.client.RepairVolume(ctx, volume, r, line.show)
	line.end()
	if err != nil {
		return err
	}
	if c.json {
		return c.printJSON(result)
	}
	return c.printFields(repairFields(&result)...)
}

// repairProgress prints a line per step. On a terminal it updates a percentage in place.
type repairProgress struct {
	c        *cli
	terminal bool
	began    time.Time
	open     bool // the next step overwrites the current line
}

func (l *repairProgress) show(s api.RepairStep) {
	l.end()
	text := s.Text
	if s.Total > 0 {
		text = strings.TrimSpace(fmt.Sprintf("%s %d%% of %s", s.Text, s.Done*100/s.Total, api.RoundSize(s.Total)))
	}
	text = fmt.Sprintf("%7.2fs %s: %s", time.Since(l.began).Seconds(), s.Phase, text)
	if l.open = l.terminal && s.Total > 0 && s.Done < s.Total; l.open {
		_, _ = display.Fprintf(l.c.err, "%s", text)
		return
	}
	_, _ = display.Fprintf(l.c.err, "%s\n", text)
}

func (l *repairProgress) end() {
	if l.open {
		_, _ = fmt.Fprint(l.c.err, clearLine)
		l.open = false
	}
}

// repairFields returns the result as pairs for printFields.
func repairFields(r *api.RepairResult) []string {
	out := []string{"Volume", r.Volume, "Coordinator", r.Coordinator}
	if r.Checked {
		out = append(out, "File system", r.FileSystem+", "+checkOutcome(r))
	}
	for _, f := range r.Findings {
		out = append(out, "Found", f)
	}
	if r.More > 0 {
		out = append(out, "Found", fmt.Sprintf("%d lines more", r.More))
	}
	for _, text := range r.Aftermath() {
		out = append(out, "Afterwards", text)
	}
	if r.Online != nil {
		out = append(out, "Not checked", strings.Join(r.Online.NotCovered, ", ")+"; --offline checks these too",
			"Longest lock", formatMillis(r.Online.LongestLockNS))
	}
	if e := r.Estimate; e != nil {
		out = append(out, "Estimate", fmt.Sprintf("%s for the check, with %d extents", formatMillis(e.CheckNS), e.Extents))
	}
	if r.RedirectedNS > 0 {
		out = append(out, "Redirected", "for "+formatMillis(r.RedirectedNS))
	}
	if r.WaitedNS > 0 {
		out = append(out, "I/O waited", "for at most "+formatMillis(r.WaitedNS))
	}
	for _, d := range r.Defragmented {
		out = append(out, "Defragmented", display.Defragmented(d))
	}
	if r.Trimmed > 0 {
		out = append(out, "Trimmed", sizeCell(r.Trimmed))
	}
	return append(out, "Took", formatMillis(r.TookNS))
}

func checkOutcome(r *api.RepairResult) string {
	switch {
	case r.Repaired:
		return "damaged, repaired, and clean now"
	case r.Damaged:
		return "damaged"
	case r.Online != nil:
		return "no damage found by the online check"
	}
	return "clean"
}

func formatMillis(ns int64) string { return time.Duration(ns).Round(time.Millisecond).String() }
