package alerts

import (
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode"

	"lunar/appliance/api"
	"lunar/appliance/service/problemkind"
)

// Bounds of texts, in bytes.
const (
	maxText    = 600
	maxSummary = 160
)

// truncate cuts text to at most limit bytes of valid UTF-8.
func truncate(text string, limit int) string {
	if len(text) > limit {
		text = text[:limit-len("...")] + "..."
	}
	return strings.ToValidUTF8(text, "")
}

// oneLine bounds a text and replaces its control characters.
func oneLine(text string) string {
	return strings.Join(strings.FieldsFunc(truncate(text, maxText), unicode.IsControl), " ")
}

func headline(a api.Alert) string {
	if !a.Ended.IsZero() {
		return "RESOLVED: " + a.Text
	}
	return strings.ToUpper(string(a.Health)) + ": " + a.Text
}

// byUrgency returns the last change of each alert: those that last before those that have ended,
// and the critical ones first in each group.
func byUrgency(changes []api.Alert) []api.Alert {
	var groups [4][]api.Alert
	for i, a := range changes {
		if slices.ContainsFunc(changes[i+1:], func(later api.Alert) bool { return later.Key == a.Key }) {
			continue
		}
		group := 0
		if !a.Ended.IsZero() {
			group = 2
		}
		if a.Health != api.HealthCritical {
			group++
		}
		groups[group] = append(groups[group], a)
	}
	return slices.Concat(groups[:]...)
}

// addressed adds the origin and the summary to a message, which has at least one alert.
func addressed(m api.AlertMessage, cluster, node string) api.AlertMessage {
	alerts := byUrgency(m.Alerts)
	m.Cluster, m.Node = cluster, node
	m.Summary = truncate(fmt.Sprintf("[Lunar %s] %s", node, headline(alerts[0])), maxSummary)
	if len(alerts) > 1 {
		m.Summary += fmt.Sprintf(" (+%d)", len(alerts)-1)
	}
	return m
}

// paragraphs words a message for people, with at most limit alerts.
func paragraphs(m api.AlertMessage, limit int) (out []string) {
	const layout = time.DateTime + " MST"
	alerts := byUrgency(m.Alerts)
	for _, a := range alerts[:min(len(alerts), limit)] {
		text := headline(a) + "\nSince: " + a.Since.UTC().Format(layout)
		if a.Ended.IsZero() && a.Impact != "" {
			text += "\nImpact: " + a.Impact
		}
		switch {
		case !a.Ended.IsZero():
			text += "\nUntil: " + a.Ended.UTC().Format(layout)
		case a.Advice != "":
			text += "\nNext: " + a.Advice
		}
		out = append(out, text)
	}
	if more := m.Omitted + int64(len(alerts)-len(out)); more > 0 {
		out = append(out, fmt.Sprintf("%d more changes are not listed: %s", more, problemkind.DefaultAdvice))
	}
	origin := "As seen by Lunar node " + m.Node
	if m.Cluster != "" {
		origin += " of cluster " + m.Cluster
	}
	return append(out, origin)
}
