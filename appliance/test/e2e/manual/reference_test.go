package manual

import (
	"go/ast"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/pelletier/go-toml/v2"

	"lunar/appliance/config"
)

// configurationSections assigns the top-level keys and tables of config.Config to the headings of configuration.md.
var configurationSections = []struct{ heading, keys string }{
	{"General", "state_dir socket node log namespace"},
	{"iSCSI", "iscsi"},
	{"Storage", "storage engine"},
	{"Cluster", "cluster"},
	{"Fencing", "fence"},
	{"Heartbeats", "network"},
	{"Remote API", "api"},
	{"Replication", "replication"},
	{"Monitoring", "metrics alerts trace web"},
	{"OpenID Connect", "oidc"},
}

// configurationParts lists each key with its default and the comment of its field.
func configurationParts(t *testing.T) map[string]string {
	code, defaults := readSource(t, "appliance/config/*.go"), config.Default()
	defaults.Node.Name = "HOSTNAME"
	fields := map[string]*ast.Field{} // by TYPE.FIELD
	for _, spec := range nodes[*ast.TypeSpec](code) {
		if table, ok := spec.Type.(*ast.StructType); ok {
			for _, f := range table.Fields.List {
				for _, name := range f.Names {
					fields[spec.Name.Name+"."+name.Name] = f
				}
			}
		}
	}
	items := map[string]string{} // by top-level key
	var add func(prefix string, table reflect.Value)
	add = func(prefix string, table reflect.Value) {
		for f, value := range table.Fields() {
			key := prefix + f.Tag.Get("toml")
			if value.Kind() == reflect.Struct {
				add(key+".", value)
				continue
			}
			top, _, _ := strings.Cut(key, ".")
			text := code.description(t, fields[table.Type().Name()+"."+f.Name])
			items[top] += listItem(key+" = "+tomlValue(t, value.Interface()), text)
		}
	}
	add("", reflect.ValueOf(defaults))

	var sections []string
	for _, s := range configurationSections {
		text := "## " + s.heading + "\n\n"
		for key := range strings.FieldsSeq(s.keys) {
			text += items[key]
			delete(items, key)
		}
		sections = append(sections, text)
	}
	for key := range items {
		t.Errorf("configurationSections lacks %s", key)
	}
	return map[string]string{"keys": strings.Join(sections, "\n")}
}

// tomlValue writes strings in double quotes, like the manual's examples.
func tomlValue(t *testing.T, value any) string {
	text, err := toml.Marshal(map[string]any{"key": value})
	check(t, err)
	return strings.ReplaceAll(strings.TrimSpace(strings.TrimPrefix(string(text), "key = ")), "'", `"`)
}

// metricParts lists each metric with its help text and the comment above its descriptor. Types and labels come from
// the list that package compat compares with a scrape.
func metricParts(t *testing.T) map[string]string {
	const scraped = "../test/compat/testdata/metrics.txt"
	types, labels := map[string]string{}, map[string][]string{}
	for _, line := range matches(t, scraped, `(?m)^(.+)$`) {
		switch words := strings.Fields(line); {
		case len(words) == 2:
			types[words[0]] = words[1]
		case words[2] != "le": // the bound of a histogram's bucket
			name := strings.TrimSuffix(words[0], "_bucket")
			labels[name] = append(labels[name], words[2])
		}
	}
	code := readSource(t, "appliance/internal/metrics/*.go")
	rows := []string{tableHead("Name", "Type", "Labels", "Meaning")}
	for _, e := range nodes[ast.Expr](code) {
		name, help := metricOf(code, e)
		if name == "" || help == "" {
			continue
		}
		if name = "lunar_" + name; types[name] == "" {
			t.Errorf("%s lacks %s: run go test ./appliance/test/compat -update", scraped, name)
		}
		meaning := strings.TrimSpace(help + " " + code.commentAbove(e))
		rows = append(rows, tableRow("`"+name+"`", types[name], strings.Join(labels[name], ", "), meaning))
		delete(types, name)
	}
	if len(types) > 0 {
		t.Errorf("found no descriptors for %q", slices.Sorted(maps.Keys(types)))
	}
	return map[string]string{"metrics": strings.Join(rows, "")}
}

// metricOf returns the name and help text of an expression that declares a metric.
func metricOf(code *source, e ast.Expr) (name, help string) {
	switch e := e.(type) {
	case *ast.CallExpr:
		if isName(e.Fun, "desc") || isName(e.Fun, "gauge") || isName(e.Fun, "counter") {
			return code.text(e.Args[0]), code.text(e.Args[1])
		}
	case *ast.CompositeLit: // the options of a Prometheus collector
		return strings.Trim(code.field(e, "Subsystem")+"_"+code.field(e, "Name"), "_"), code.field(e, "Help")
	}
	return "", ""
}
