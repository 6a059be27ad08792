package points

import (
	"fmt"
	"strings"
	"unicode/utf8"

	"lunar/appliance/internal/secret"
	"lunar/appliance/internal/terminal"
)

// Bounds of the warnings that travel with a final point.
const (
	maxRemarks = 8
	maxRemark  = 500 // characters
)

func isLongRemark(text string) bool { return utf8.RuneCountInString(text) > maxRemark }

// remarksOf cuts warnings down to what a manifest may have.
func remarksOf(warnings []string) (remarks []string) {
	for i, text := range warnings {
		if i == maxRemarks-1 && len(warnings) > maxRemarks {
			return append(remarks, fmt.Sprintf("%d more warnings", len(warnings)-i))
		}
		remarks = append(remarks, fmt.Sprintf("%.*s", maxRemark, text))
	}
	return remarks
}

// farWarnings returns the remarks as plain lines, which cannot pass for this site's own.
func (m *pointManifest) farWarnings() (warnings []string) {
	for _, text := range m.Remarks {
		text = secret.WithoutHookCommand(text)
		warnings = append(warnings, "the other site says: "+terminal.Escape(strings.ReplaceAll(text, "\n", "; ")))
	}
	return warnings
}
