// Package statusline holds the format of lunard's status in systemd. systemd keeps only a text, and
// the text console reads its alarms there because that works while lunard does not answer.
package statusline

import (
	"slices"
	"strings"
)

const (
	separator   = "; "
	alarmPrefix = "ALARM: "
)

// Format returns the status text: the facts, then the alarms. It omits empty ones.
func Format(facts, alarms []string) string {
	parts := slices.DeleteFunc(slices.Clone(facts), func(fact string) bool { return fact == "" })
	for _, alarm := range alarms {
		if alarm != "" {
			parts = append(parts, alarmPrefix+alarm)
		}
	}
	return strings.Join(parts, separator)
}

// Alarms returns the alarms of a status text, each up to its first semicolon.
func Alarms(text string) (alarms []string) {
	for part := range strings.SplitSeq(text, separator) {
		if alarm, ok := strings.CutPrefix(part, alarmPrefix); ok {
			alarms = append(alarms, alarm)
		}
	}
	return alarms
}
