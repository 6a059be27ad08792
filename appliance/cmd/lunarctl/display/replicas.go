package display

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"lunar/appliance/api"
)

// ReplicaHeader names the cells of ReplicaRow.
const ReplicaHeader = "REPLICA ROLE SITE STATE BEHIND WAITING LAST-SUCCESS EVERY IMAGES"

// ReplicaRow returns a replica's cells in a list.
func ReplicaRow(r *api.Replica) []string {
	return []string{r.Name, string(r.Role), r.Site, replicaState(r), behindCell(r), SizeCell(r.Waiting),
		TimeCell(r.LastSuccess), SpanCell(r.IntervalNS()), strings.Join(r.Sources, ",")}
}

func replicaState(r *api.Replica) string {
	switch {
	case r.Paused:
		return "Paused"
	case r.Problem != "" || r.Role == api.ReplicaStale:
		return "Stuck"
	case r.Sending != "":
		return "Copying"
	}
	return "Idle"
}

func behindCell(r *api.Replica) string {
	if r.Newest == "" {
		return ""
	}
	return AgeCell(r.BehindNS)
}

// AgeCell formats nanoseconds in whole seconds. It rounds up, because an age tells what may be lost.
func AgeCell(ns int64) string {
	return SpanCell(int64((time.Duration(ns) + time.Second - 1).Truncate(time.Second)))
}

// SpanCell formats nanoseconds as a flag takes them, without the units that are zero at the end: 15m, 1h30m.
func SpanCell(ns int64) string {
	return strings.NewReplacer("h0m0s", "h", "m0s", "m").Replace(time.Duration(ns).String())
}

// ReplicaLine says in one line how far a replica is behind.
func ReplicaLine(r *api.Replica) string {
	parts := []string{fmt.Sprintf("Replica %s: %s, with site %s", r.Name, r.Role, r.Site)}
	if r.Paused {
		parts = append(parts, "paused")
	}
	if r.Newest == "" {
		parts = append(parts, "no copy yet")
	} else {
		parts = append(parts, AgeCell(r.BehindNS)+" behind")
	}
	if r.Waiting > 0 {
		parts = append(parts, api.RoundSize(r.Waiting)+" waiting")
	}
	if !r.LastSuccess.IsZero() {
		parts = append(parts, "last success "+TimeCell(r.LastSuccess))
	}
	return strings.Join(parts, "; ")
}

// Replica prints a replica's fields, and a table of its points.
func (screen Screen) Replica(r *api.Replica) error {
	var rate, test string
	every := SpanCell(r.IntervalNS())
	if r.IntervalNS() != r.EveryNS {
		every += "; after a failover " + SpanCell(r.EveryNS)
	}
	if r.Rate > 0 {
		rate = api.FormatSize(r.Rate) + "/s"
	}
	if r.Test != nil {
		test = fmt.Sprintf("point %s on target %s, since %s", r.Test.Point, r.Test.Target, TimeCell(r.Test.Since))
	}
	err := screen.Fields("Replica", r.Name, "Role", string(r.Role), "Images", strings.Join(r.Sources, ", "),
		"Other site", r.Site, "There", r.Remote, "Every", every, "Keep", r.Keep, "Rate", rate,
		"Without hooks", YesOrEmpty(r.NoHooks), "Uncompressed", YesOrEmpty(r.NoCompress),
		"Strict", YesOrEmpty(r.Strict), "State", replicaState(r), "Hosts", r.AccessNote,
		"Newest copy", cmp.Or(r.Newest, "none yet"), "Behind", behindCell(r), "Last success", TimeCell(r.LastSuccess),
		"Sending", r.Sending, "Waiting", SizeCell(r.Waiting), "Test", test, "Pinned", pinnedPoints(r),
		"Verified", verifiedCell(r), "Problem", r.Problem)
	if err == nil && r.Test != nil && len(r.Test.LUNs) > 0 {
		_, _ = Fprintf(screen.Out, "\nClones of the test:\n")
		for _, clone := range TestClones(r.Test) {
			_, _ = Fprintf(screen.Out, "  %s\n", clone)
		}
	}
	if err != nil || len(r.Points) == 0 {
		return err
	}
	_, _ = Fprintf(screen.Out, "\n")
	header := "POINT TAKEN IMAGES SIZE CHANGED ON-LINK DIVERGED"
	anyUnverified := slices.ContainsFunc(r.Points, func(p api.ReplicaPoint) bool { return p.Unverified })
	if anyUnverified {
		header += " UNVERIFIED"
	}
	return printRows(screen, r.Points, header, func(p *api.ReplicaPoint) []string {
		changed := ""
		if p.Wire > 0 { // only a transfer measures it
			changed = api.RoundSize(p.Changed)
		}
		row := []string{p.Name, TimeCell(p.Taken), strconv.Itoa(p.Images), api.RoundSize(p.Size),
			changed, SizeCell(p.Wire), YesOrEmpty(p.Diverged)}
		if anyUnverified {
			row = append(row, YesOrEmpty(p.Unverified))
		}
		return row
	})
}

func pinnedPoints(r *api.Replica) string {
	var pins []string
	for i := range r.Points {
		for _, pin := range r.Points[i].Pins {
			pins = append(pins, fmt.Sprintf("%s (%s)", r.Points[i].Name, pin.Reason))
		}
	}
	return strings.Join(pins, ", ")
}

func verifiedCell(r *api.Replica) string {
	text := "never"
	if r.Verified != nil {
		text = TimeCell(r.Verified.Ended)
	}
	if r.Verified != nil && len(r.Verified.Findings) > 0 {
		text += ": " + r.Verified.Summary()
	}
	if r.Verifying != nil {
		text += "; running: " + r.Verifying.Summary()
	}
	return text
}

// TestClones describes each clone of a replica's test, with its LUN.
func TestClones(test *api.ReplicaTest) (lines []string) {
	for _, l := range test.LUNs {
		line := fmt.Sprintf("LUN %d: %s", l.Number, l.Image)
		if l.Production == nil {
			line += " (no LUN in production)"
		} else if *l.Production != l.Number {
			line += fmt.Sprintf(" (LUN %d in production)", *l.Production)
		}
		lines = append(lines, line)
	}
	return append(lines, test.Images[min(len(lines), len(test.Images)):]...)
}
