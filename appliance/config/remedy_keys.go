package config

import (
	"encoding"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"
)

// schemaKey is a configuration key and the kind of its value. Tables have the kind Struct.
type schemaKey struct {
	table, key string
	kind       reflect.Kind
}

// schemaKeys lists the keys of a table and of its subtables.
func schemaKeys(table string, t reflect.Type) (all []schemaKey) {
	for f := range t.Fields() {
		key, _, _ := strings.Cut(f.Tag.Get("toml"), ",")
		s := schemaKey{table, key, f.Type.Kind()}
		if reflect.PointerTo(f.Type).Implements(reflect.TypeFor[encoding.TextUnmarshaler]()) {
			s.kind = reflect.String
		}
		if all = append(all, s); s.kind == reflect.Struct {
			all = append(all, schemaKeys(key, f.Type)...)
		}
	}
	return all
}

// similarKeys finds a key in all tables, ignoring case, dashes, underscores and a plural s.
func similarKeys(key string) []schemaKey {
	fold := func(s string) string {
		return strings.TrimSuffix(strings.NewReplacer("_", "", "-", "").Replace(strings.ToLower(s)), "s")
	}
	key = fold(key[strings.LastIndexByte(key, '.')+1:])
	return slices.DeleteFunc(schemaKeys("", reflect.TypeFor[Config]()), func(s schemaKey) bool { return fold(s.key) != key })
}

// keyLocation describes where a key belongs. It returns "" if no known key is similar.
func keyLocation(key string) string {
	var places []string
	for _, s := range similarKeys(key) {
		switch {
		case s.kind == reflect.Struct:
			places = append(places, "["+s.key+"]")
		case s.table == "":
			places = append(places, s.key+" above the first [table]")
		default:
			places = append(places, s.key+" below ["+s.table+"]")
		}
	}
	return strings.Join(places, ", or ")
}

// kindOf returns the kind of a key's value; String where that is unknown or depends on the table.
func kindOf(key string) reflect.Kind {
	all := slices.CompactFunc(similarKeys(key), func(a, b schemaKey) bool { return a.kind == b.kind })
	if len(all) != 1 {
		return reflect.String
	}
	return all[0].kind
}

var (
	plainNumber = regexp.MustCompile(`^(0|[1-9]\d*)$`)
	yesOrNo     = regexp.MustCompile(`^(?i:(true|yes|on|1)|false|no|off|0)$`)
	listItem    = regexp.MustCompile(`"[^",]+"|\[[\w:.%]+\]:\d+|[^\s,;"'\[\]]+`)
)

// assignmentRemedy returns a remedy that shows the key and its value in correct syntax.
func assignmentRemedy(key, value string) string {
	value, _, _ = strings.Cut(value, " #")
	bare := strings.Trim(value, " \t\"';,")
	switch kind := kindOf(key); {
	case kind == reflect.Slice:
		items := listItem.FindAllString(value, -1)
		for i, item := range items {
			items[i] = fmt.Sprintf("%q", strings.Trim(item, `"`))
		}
		return suggest("%s = [%s]", key, strings.Join(items, ", "))
	case kind == reflect.Bool && yesOrNo.MatchString(bare):
		return suggest("%s = %t", key, yesOrNo.FindStringSubmatch(bare)[1] != "")
	case kind == reflect.Bool:
		return suggest(valueSyntax["bool"], key)
	case kind == reflect.Int && plainNumber.MatchString(bare):
		return suggest("%s = %s", key, bare)
	case kind == reflect.Int:
		return suggest("%s = followed by a number, in digits only", key)
	}
	return suggest("%s = %q", key, bare)
}

var listStart = regexp.MustCompile(`^\s*([\w.-]+)\s*=\s*\[[^\]]*(?:\]:[^\]]*)*$`)

// findUnclosedList returns the line of a list that is still open before the last of the lines, and
// a remedy. The decoder blames a later line for that mistake. It returns 0 if there is none.
func findUnclosedList(lines []string) (int, string) {
	for i := len(lines) - 2; i >= 0; i-- {
		line, _, _ := strings.Cut(lines[i], "#")
		if m := listStart.FindStringSubmatch(line); m != nil {
			return i + 1, "close this list, with quotes around its items and commas between: " + m[1] + ` = ["…", "…"]`
		}
		if strings.Contains(line, "=") || strings.HasSuffix(strings.TrimSpace(line), "]") {
			break
		}
	}
	return 0, ""
}
