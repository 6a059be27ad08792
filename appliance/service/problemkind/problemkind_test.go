package problemkind

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"lunar/appliance/api"
)

func readFile(t *testing.T, path string) string {
	t.Helper()
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(data)
}

func TestNamesAreUnique(t *testing.T) {
	names := map[string]bool{}
	for _, k := range table {
		if names[k.name] {
			t.Errorf("two kinds are named %s", k.name)
		}
		names[k.name] = true
	}
}

func TestEveryAlertStatesItsImpact(t *testing.T) {
	for _, k := range table {
		if p := k.Newf(Subject{}, "x"); (p.Impact == "") != (p.Health == notice) {
			t.Errorf("%s is a %s, and has the impact %q", k.name, p.Health, p.Impact)
		}
	}
}

func TestConsoleKnowsTheTable(t *testing.T) {
	script := readFile(t, "../../control/web/assets/overview.js")
	pages := regexp.MustCompile(`(?s)const pageNames = \{.*?\}`).FindString(script)
	for _, k := range table {
		if !strings.Contains(pages, " "+string(k.page)+": ") {
			t.Errorf("overview.js lacks the page %s of %s", k.page, k.name)
		}
	}
	for _, k := range []*Kind{NoVolume, TargetOpen} {
		if !strings.Contains(script, "'"+k.name+"'") {
			t.Errorf("overview.js does not name %s", k.name)
		}
	}
}

func TestOnlyTheTableMakesProblems(t *testing.T) {
	literal := regexp.MustCompile(`[^\]]api\.Problem\{[^}]|\]api\.Problem\{\s*\{`)
	err := filepath.WalkDir("../..", func(path string, _ fs.DirEntry, err error) error {
		if !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") ||
			filepath.Base(filepath.Dir(path)) == "problemkind" {
			return err
		}
		if literal.MatchString(strings.ReplaceAll(readFile(t, path), "problemkind.Complete(api.Problem{", "")) {
			t.Errorf("%s makes an api.Problem without a row of the table", path)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestNodeScopeHasTheNodeInItsKey(t *testing.T) {
	scopes := map[string]scope{}
	for _, k := range table {
		if k.scope == nodeScope && !strings.HasPrefix(k.key, "node/{name}/") {
			t.Errorf("%s has the scope of a node, and the key %s", k.name, k.key)
		}
		if other, shared := scopes[k.key]; shared && other != k.scope {
			t.Errorf("the kinds with the key %s differ in their scope", k.key)
		}
		scopes[k.key] = k.scope
	}
}

func TestCompleteKeepsWhatIsSaid(t *testing.T) {
	for _, c := range []struct {
		given api.Problem
		kind  string
		page  api.ConsolePage
	}{
		{api.Problem{Kind: "schedule-slow"}, "schedule-slow", api.PageBackups},
		{api.Problem{Kind: "later", Key: "schedule/N"}, "later", api.PageBackups},
		{api.Problem{Kind: "later", Key: "schedule/N", Page: "other"}, "later", "other"},
		{api.Problem{Key: "later/N"}, "", api.PageCluster},
	} {
		if got := Complete(c.given); got.Kind != c.kind || got.Page != c.page {
			t.Errorf("%+v becomes %+v", c.given, got)
		}
	}
}

func TestNamesAreNotExpanded(t *testing.T) {
	if p := LUNUnavailable.Newf(Subject{Name: "{target}", Target: "{id}"}, "x"); p.Key != "volume/{target}/luns" {
		t.Errorf("%+v", p)
	}
}
