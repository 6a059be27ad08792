package config

import (
	"fmt"
	"reflect"
	"regexp"
	"strings"
)

// syntaxMistake matches a common mistake in a line and words its remedy.
type syntaxMistake struct {
	pattern *regexp.Regexp
	remedy  func(m []string) string
}

func suggest(format string, args ...any) string { return "write " + fmt.Sprintf(format, args...) }

// syntaxMistakes are tried in order, and the first match is reported.
var syntaxMistakes = []syntaxMistake{
	{regexp.MustCompile(`[“”„«»‘’‚]`), func([]string) string { return `these quotes are typographic; write " instead` }},
	{regexp.MustCompile(`[\x{a0}\x{2000}-\x{200b}\x{202f}\x{2060}\x{3000}\x{feff}]`), func([]string) string {
		return "the line contains a special space character, common in text from web pages; type the spaces again"
	}},
	{regexp.MustCompile("^\\s*```"), func([]string) string {
		return "remove this line: it is markup from the page " +
			"that the text was copied from"
	}},
	{regexp.MustCompile(`^\s*(//|;|--|rem\s)`), func([]string) string { return "a comment begins with #" }},
	{regexp.MustCompile(`^\s*\[\s*([\w.-]+)\s*$`), func(m []string) string { return suggest("[%s]", m[1]) }},
	{regexp.MustCompile(`^\s*([\w.-]+)\s*\]\s*$`), func(m []string) string { return suggest("[%s]", m[1]) }},
	{regexp.MustCompile(`^\s*([\w.-]+)\s*:?=?\s*(?:#.*)?$`), func(m []string) string {
		if kindOf(m[1]) == reflect.Struct {
			return suggest("[%s]", m[1])
		}
		return suggest("%s = followed by a value, or remove the line to use the default", m[1])
	}},
	{regexp.MustCompile(`^\s*([\w.-]+)\s*(?::=|:|=>|\s)\s*([^=\s].*?)\s*$`),
		func(m []string) string { return assignmentRemedy(m[1], m[2]) }},
	{regexp.MustCompile(`^\s*([\w.-]+)\s*=\s*(.*?)\s*$`), func(m []string) string { return assignmentRemedy(m[1], m[2]) }},
}

// typeMismatch matches the decoder's error for a value of the wrong type.
var typeMismatch = regexp.MustCompile(`into struct field .* of type (\S+)`)

// valueSyntax describes how a value of each type is written.
var valueSyntax = map[string]string{
	"string": `a string in quotes, such as %s = "…"`, "int": "a number without quotes, such as %s = 4",
	"bool":     "%s = true or false, without quotes",
	"[]string": `a list in brackets, such as %s = ["…", "…"]`,
}

// refineRemedy replaces the general remedy of a parse error by one that fits the faulty line.
func (e *Error) refineRemedy(data []byte) {
	lines := strings.Split(string(data), "\n")
	if e.Line < 1 || e.Line > len(lines) || e.Problem != cannotParse {
		return
	}
	if kind := typeMismatch.FindStringSubmatch(fmt.Sprint(e.Err)); len(kind) == 2 && valueSyntax[kind[1]] != "" {
		e.Err = nil
		e.Problem = "has the wrong type"
		e.Remedy = suggest(valueSyntax[kind[1]], e.Key[strings.LastIndexByte(e.Key, '.')+1:])
		return
	}
	if strings.Contains(fmt.Sprint(e.Err), " already ") {
		e.Remedy = "it is already defined above: write each [table] and each of its keys only once"
		return
	}
	if at, remedy := findUnclosedList(lines[:e.Line]); at > 0 {
		e.Line, e.Remedy = at, remedy
		return
	}
	line := strings.TrimRight(lines[e.Line-1], "\r")
	for _, m := range syntaxMistakes {
		if found := m.pattern.FindStringSubmatch(line); found != nil {
			if remedy := m.remedy(found); remedy != suggest("%s", strings.TrimSpace(line)) {
				e.Remedy = remedy
			}
			return
		}
	}
}
