package main

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
)

// statusCommands implements `lunarctl status`.
type statusCommands struct{ *cli }

func (c statusCommands) command() *cobra.Command {
	cmd := c.verb("status", "Show health, capacity and load at a glance, and what to do",
		"lunarctl status\n"+
			"lunarctl status --json",
		nil, c.status)
	cmd.Long = "Show the cluster's problems and their remedies, its capacity and its load.\n\nThe exit status is " +
		"1 when something has failed or is about to fail, so that scripts can check it."
	return cmd
}

func (c statusCommands) status(ctx context.Context, _ []string) error {
	s, err := c.client.Status(ctx)
	if err != nil {
		return err
	}
	if c.json {
		err = c.printJSON(s)
	} else {
		err = c.printStatus(&s)
	}
	if err == nil && s.Health == api.HealthCritical {
		err = errUnhealthy
	}
	return err
}

// errUnhealthy sets the exit code without a message: the printed status has the details.
var errUnhealthy = api.Errorf(api.Failed, "")

func (c statusCommands) printStatus(s *api.Status) error {
	nodes := ""
	if s.Nodes > 1 {
		nodes = fmt.Sprintf("%d of %d up", s.NodesUp, s.Nodes)
	}
	totals := []string{"Volumes", capacitySummary(s), "Images", imageSummary(s), "Targets", targetSummary(s)}
	if s.Witness {
		totals = []string{"Volumes", "not known to " + s.Node + ", which is a witness; ask another node"}
	}
	err := c.printFields(slices.Concat([]string{"Health", string(s.Health), "Nodes", nodes}, totals,
		[]string{"I/O", loadSummary(s.IO), "Not counted", uncounted(s)})...)
	if err != nil {
		return err
	}
	for i := range s.Snapshots {
		if _, err := display.Fprintf(c.out, "%s\n", display.SnapshotLine(&s.Snapshots[i])); err != nil {
			return err
		}
	}
	for i := range s.Mirrors {
		if _, err := display.Fprintf(c.out, "Mirror %s: %s\n", s.Mirrors[i].Volume, s.Mirrors[i].Text()); err != nil {
			return err
		}
	}
	for i := range s.Replicas {
		if _, err := display.Fprintf(c.out, "%s\n", display.ReplicaLine(&s.Replicas[i])); err != nil {
			return err
		}
	}
	for i := range s.JobsUnder {
		if _, err := display.Fprintf(c.out, "In progress: %s\n", jobLine(&s.JobsUnder[i], s.Time)); err != nil {
			return err
		}
	}
	for i := range s.Problems {
		p := &s.Problems[i]
		text := display.Sprintf("\n%s: %s\n", c.screen().State(string(p.Health)), p.Text)
		if p.Impact != "" {
			text += display.Sprintf("  Impact: %s\n", p.Impact)
		}
		if p.Advice != "" {
			text += display.Sprintf("  %s\n", p.Advice)
		}
		if silence, ok := s.Silenced[p.Key]; ok {
			text += display.Sprintf("  %s by %s\n", silenceState(silence), silence.By)
		}
		if _, err := fmt.Fprint(c.out, text); err != nil {
			return err
		}
	}
	return nil
}

// uncounted says what the totals lack, or returns "".
func uncounted(s *api.Status) string {
	var parts []string
	if len(s.Uncounted) > 0 {
		volumes := strings.Join(s.Uncounted, ", ")
		parts = append(parts, fmt.Sprintf("space and images of %s, which %s cannot use", volumes, s.Node))
	}
	if len(s.Silent) > 0 {
		parts = append(parts, fmt.Sprintf("sessions or I/O of %s: no answer", strings.Join(s.Silent, ", ")))
	}
	return strings.Join(parts, "; ")
}

func capacitySummary(s *api.Status) string {
	if s.Size == 0 {
		return fmt.Sprint(s.Volumes)
	}
	used := s.Size - s.Free
	return fmt.Sprintf("%d, %s of %s used (%d%%)", s.Volumes, api.RoundSize(used), api.RoundSize(s.Size), used*100/s.Size)
}

func imageSummary(s *api.Status) string {
	if slices.ContainsFunc(s.Problems, func(p api.Problem) bool { return p.Kind == "images-unknown" }) {
		return "unknown"
	}
	text := "0"
	if s.Images > 0 {
		text = fmt.Sprintf("%d, %s for guests", s.Images, api.RoundSize(s.Promised))
	}
	unavailable := func(p api.Problem) bool { return strings.HasPrefix(p.Kind, "volume-unavailable") }
	if slices.ContainsFunc(s.Problems, unavailable) {
		text += ", excluding unavailable volumes"
	}
	return text
}

func targetSummary(s *api.Status) string {
	return fmt.Sprintf("%d with %s, %s logged in", s.Targets, plural(s.LUNs, "LUN"), plural(s.Sessions, "initiator session"))
}

func loadSummary(r *api.Rates) string {
	if r == nil {
		return ""
	}
	parts := []string{}
	for _, f := range []struct {
		name string
		flow *api.Flow
	}{{"read", &r.Read}, {"written", &r.Write}} {
		if f.flow.IOPS > 0 {
			parts = append(parts, fmt.Sprintf("%.0f IOPS %s at %s/s, %s for 99%%", f.flow.IOPS, f.name,
				api.RoundSize(int64(f.flow.Bandwidth)), display.DurationCell(f.flow.P99)))
		}
	}
	if len(parts) == 0 {
		return "none now"
	}
	return strings.Join(parts, "; ")
}
