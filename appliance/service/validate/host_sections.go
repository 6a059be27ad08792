package validate

import (
	"regexp"
	"strings"
)

// configSection is a file of multipath or corosync, or a part of one in braces.
type configSection struct {
	name     string
	settings [][2]string // key and value, in order
	sections []*configSection
}

// maxSectionDepth is deeper than any section of those programs.
const maxSectionDepth = 8

// configWord matches a quoted text, a brace, a comment or a word.
var configWord = regexp.MustCompile(`"[^"]*"?|[{}]|[#!].*|[^\s"{}#!]+`)

// parseSections reads one item from each line and ignores the rest of it, as multipath does.
func parseSections(text string) *configSection {
	open := []*configSection{{}}
	for line := range strings.Lines(text) {
		words, current := configWord.FindAllString(line, 2), open[len(open)-1]
		switch {
		case len(words) > 0 && words[0] == "}":
			open = open[:max(1, len(open)-1)]
		case len(words) < 2 || strings.ContainsAny(words[1][:1], "#!"):
		case words[1] != "{":
			current.settings = append(current.settings,
				[2]string{strings.TrimSuffix(words[0], ":"), strings.Trim(words[1], `"`)})
		case len(open) < maxSectionDepth:
			inner := &configSection{name: words[0]}
			current.sections, open = append(current.sections, inner), append(open, inner)
		}
	}
	return open[0]
}

// find returns the sections at a path of names, in order.
func (s *configSection) find(path ...string) (found []*configSection) {
	if len(path) == 0 {
		return []*configSection{s}
	}
	for _, inner := range s.sections {
		if inner.name == path[0] {
			found = append(found, inner.find(path[1:]...)...)
		}
	}
	return found
}

// value returns the last value of a key, or "".
func (s *configSection) value(key string) (value string) {
	for _, setting := range s.settings {
		if setting[0] == key {
			value = setting[1]
		}
	}
	return value
}
