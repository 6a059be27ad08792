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

// Released nodes store or pass on these problems, without a kind and a page.
func TestReleasedProblemsAreCompleted(t *testing.T) {
	const lessOften = "run it less often: lunarctl schedule set N --when TIMES"
	for _, c := range []struct {
		kind               *Kind
		key, about, advice string
	}{
		{ScheduleFailed, "schedule/N", "schedule N", "remove the cause, then: lunarctl schedule run N"},
		{ScheduleOverrun, "schedule/N", "schedule N", lessOften + "; to cancel the run: lunarctl schedule pause N"},
		{ScheduleSlow, "schedule/N", "schedule N", lessOften},
		{ScheduleMissed, "schedule/N", "schedule N", "look for an outage, a wrong clock or a long run: lunarctl log; " +
			"to end this alert now: lunarctl schedule run N"},
		{AutoGrowFailed, "auto-grow/01ab", "N", "`lunarctl volume grow N` tries again at once"},
		{TargetClosed, "targets/login", "iqn.a", "`lunarctl target show iqn.a` shows its settings"},
		{LUNUnavailable, "volume/N/luns", "iqn.a", "`lunarctl log --volume N` tells what happened"},
		{VolumeCause, "volume/N/access/01ab", "N", ""},
		{VolumeUnavailableCause, "volume/N/access/01ab", "N", ""},
		{TargetsUnknown, "error/targets", "targets", ""},
	} {
		released := api.Problem{Key: c.key, Health: c.kind.health, About: c.about, Text: "x", Advice: c.advice}
		want := c.kind.Newf(Subject{Name: "N", Target: "iqn.a", ID: "01ab"}, "x")
		want.Advice = c.advice // the released wording stays
		released.Kind = Recognize(released.Key, released.Health, released.Advice)
		if got := Complete(released); got != want {
			t.Errorf("%+v, want %+v", got, want)
		}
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
