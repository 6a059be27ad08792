package daemon

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/internal/statusline"
	"lunar/appliance/internal/words"
	"lunar/internal/clock"
)

// statusInterval is how often the status text and the volumes' units are updated. A poll only reads
// memory.
const statusInterval = time.Second

// maxNamed bounds the names in each list of the status text.
const maxNamed = 8

// reportStatus sends the status text to systemd and the log.
func (d *Daemon) reportStatus() {
	text := d.describe()
	d.log.Info(text)
	d.setStatusText(text)
}

// setStatusText sends text to systemd if it has changed.
func (d *Daemon) setStatusText(text string) {
	if was := d.statusText.Swap(&text); was == nil || *was != text {
		d.notify.status("%s", text)
	}
}

// updateStatusText keeps the unit's status text current until ctx ends.
func (d *Daemon) updateStatusText(ctx context.Context) {
	for range clock.Ticks(ctx, statusInterval) {
		d.setStatusText(d.describe())
	}
}

// describe returns the status text: what the node serves and coordinates, degraded volumes, running
// jobs and alarms.
func (d *Daemon) describe() string {
	n := d.parts
	lines := n.volumeOps.Summaries()
	served := len(lines) - len(namesOf(lines, func(l *api.VolumeLine) bool { return l.State == api.StateAbsent }))
	targets, luns := n.exports.Count()
	var portals []string
	for _, p := range d.Portals() {
		portals = append(portals, p.String())
	}
	parts := []string{fmt.Sprintf("Serving %s, %s, %s on %s",
		words.Count(served, "volume"), words.Count(targets, "target"), words.Count(luns, "LUN"),
		strings.Join(portals, ", "))}
	add := func(format, text string) {
		if text != "" {
			parts = append(parts, fmt.Sprintf(format, text))
		}
	}
	add("coordinates %s", shortList(namesOf(lines, func(l *api.VolumeLine) bool { return l.Coordinator == l.Node })))
	add("redirected: %s", shortList(reasonsOf(lines, api.Redirected)))
	add("paused: %s", shortList(reasonsOf(lines, api.Paused)))
	add("not available: %s", shortList(namesOf(lines, func(l *api.VolumeLine) bool { return l.End == "" && l.State == api.StateAbsent })))
	add("taken offline: %s", shortList(namesOf(lines, func(l *api.VolumeLine) bool { return l.End != "" })))
	add("%s", n.describeJobs())
	join := n.clusterOps.JoinStatus()
	return statusline.Format(append(parts, join.Progress), []string{join.Alarm, n.database.Alarm()})
}

// describeJobs lists the running long operations, or returns "" if there are none.
func (p *nodeParts) describeJobs() string {
	var out []string
	for _, j := range p.jobs.List() {
		out = append(out, strings.TrimSpace(j.Kind+" "+j.Object))
	}
	if len(out) == 0 {
		return ""
	}
	return "under way: " + shortList(out)
}

func namesOf(lines []api.VolumeLine, is func(*api.VolumeLine) bool) (names []string) {
	for i := range lines {
		if is(&lines[i]) {
			names = append(names, lines[i].Volume)
		}
	}
	return names
}

func reasonsOf(lines []api.VolumeLine, state api.State) (out []string) {
	for i := range lines {
		if l := &lines[i]; l.State == state {
			out = append(out, fmt.Sprintf("%s (%s)", l.Volume, l.Reason))
		}
	}
	return out
}

// shortList joins up to maxNamed names and counts the rest.
func shortList(names []string) string {
	if more := len(names) - maxNamed; more > 0 {
		names = append(slices.Clone(names[:maxNamed]), fmt.Sprintf("%d more", more))
	}
	return strings.Join(names, ", ")
}
