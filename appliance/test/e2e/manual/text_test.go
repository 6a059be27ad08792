package manual

import (
	"bytes"
	"cmp"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/config"
	"lunar/appliance/test/e2e/upgrade"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/lab/readme"
	"lunar/appliance/test/tiers"
)

func TestMain(m *testing.M) { labtest.Main(m) }

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// pages returns the README followed by the manual's pages.
func pages(t *testing.T) []string {
	t.Helper()
	all := []string{readme.Front}
	for _, pattern := range []string{"*.md", "*/*.md"} {
		files, err := fs.Glob(os.DirFS(readme.Manual), pattern)
		check(t, err)
		all = append(all, files...)
	}
	return all
}

// matches returns the first group of each match of pattern in a page.
func matches(t *testing.T, page, pattern string) (found []string) {
	t.Helper()
	for _, m := range regexp.MustCompile(pattern).FindAllStringSubmatch(readme.Text(t, page), -1) {
		found = append(found, m[1])
	}
	return found
}

func TestLinks(t *testing.T) {
	slug := strings.NewReplacer(" ", "-", ",", "", "'", "")
	for _, page := range pages(t) {
		if page != readme.Front && !strings.Contains(readme.Text(t, readme.Front), "(appliance/docs/"+page+")") {
			t.Errorf("the README does not link to %s", page)
		}
		for _, link := range matches(t, page, `\]\(([^):]+)\)`) {
			file, anchor, _ := strings.Cut(link, "#")
			file = filepath.Join(filepath.Dir(page), cmp.Or(file, filepath.Base(page)))
			isAnchor := func(s readme.Section) bool { return slug.Replace(strings.ToLower(s.Heading)) == anchor }
			_, err := os.Stat(filepath.Join(readme.Manual, file))
			if err != nil || anchor != "" && !slices.ContainsFunc(readme.Sections(t, file), isAnchor) {
				t.Errorf("%s: broken link %s", page, link)
			}
		}
	}
}

func TestMakeTargets(t *testing.T) {
	rules, err := exec.CommandContext(t.Context(), "make", "-C", readme.Root, "--dry-run", "--print-data-base").Output()
	if err != nil {
		t.Fatal(err)
	}
	for _, page := range pages(t) {
		for _, target := range matches(t, page, "(?:`|    )make ((?:suite NAME=)?[a-z0-9-]+)") {
			suite, isSuite := strings.CutPrefix(target, "suite NAME=")
			if isSuite && tiers.SuiteSummaries[suite] != "" {
				continue
			}
			if !bytes.Contains(rules, []byte("\n"+target+":")) {
				t.Errorf("%s: the Makefile has no target %s", page, target)
			}
		}
	}
}

func TestEachSuiteIsDescribed(t *testing.T) {
	described := matches(t, "development/testing.md", "(?m)^\\| `([a-z-]+)` \\|")
	for suite := range tiers.SuiteSummaries {
		if !slices.Contains(described, suite) {
			t.Errorf("testing.md lacks the suite %s", suite)
		}
	}
}

func TestSourcePaths(t *testing.T) {
	for _, page := range pages(t) {
		for _, path := range matches(t, page, "`((?:appliance|datapath|iscsi|netft|bpf|systemd)/[a-z0-9/]*)`") {
			if _, err := os.Stat(filepath.Join(readme.Root, path)); err != nil {
				t.Errorf("%s: %v", page, err)
			}
		}
	}
}

// TestCommandLines has lunarctl parse each command and its flags. With --help nothing is executed.
func TestCommandLines(t *testing.T) {
	ctx, l := labtest.Open(t, 5*time.Minute)
	var lines []string
	for _, page := range pages(t) {
		lines = append(lines, matches(t, page, "(?m)(?:`|^    (?:.*[ (])?)lunarctl ((?:\\\\\n|[^\n`|<>;#])+)")...)
	}
	slices.Sort(lines)
	for _, line := range slices.Compact(lines) {
		args := strings.Fields(strings.ReplaceAll(line, "\\\n", ""))
		out, err := lab.Run(ctx, slices.Concat([]string{l.Bin + "/lunarctl"}, args, []string{"--help"})...)
		if err != nil || strings.Contains(out, "Available Commands:") {
			t.Errorf("lunarctl %s is not a valid command: %v", line, err)
		}
	}
}

func TestConfigurationExamples(t *testing.T) {
	for _, page := range pages(t) {
		for _, example := range readme.Fenced(t, page, "toml") {
			_, err := config.Parse(page, []byte(example))
			check(t, err)
		}
	}
}

// TestReleasesStandOnOnePage keeps the remarks on older releases in one reference page. The upgrade guide and the
// pages on tests may name a release, but no page names its commit.
func TestReleasesStandOnOnePage(t *testing.T) {
	const home = "reference/releases.md"
	allowed := []string{home, readme.Front, "upgrade.md", "development/testing.md", "reference/figures.md"}
	var releases, commits []string
	for _, r := range upgrade.Releases() {
		row := fmt.Sprintf("| %s | %d |", r.Version, r.DataFormat)
		if !strings.Contains(readme.Text(t, home), row) {
			t.Errorf("the table of releases in %s lacks the row %s", home, row)
		}
		commits = append(commits, r.Commit)
		releases = append(releases, `(?:release|Lunar)\s+`+regexp.QuoteMeta(r.Version)+`\b`)
	}
	for _, page := range pages(t) {
		found := matches(t, page, `(?i)((?:older|earlier)\s+release|`+strings.Join(releases, "|")+`)`)
		if len(found) > 0 && !slices.Contains(allowed, page) {
			t.Errorf("%s speaks of %q, which belongs in %s", page, found, home)
		}
		if found := matches(t, page, "("+strings.Join(commits, "|")+")"); len(found) > 0 {
			t.Errorf("%s names the commits %q", page, found)
		}
	}
}

// TestUserPagesNeedNoSource keeps administrators, who have neither Go nor the source tree, out of Go comments and
// files. The development pages are for Go programmers.
func TestUserPagesNeedNoSource(t *testing.T) {
	for _, page := range append(pages(t), "../../SECURITY.md") {
		found := matches(t, page, `(\bgo\s+doc\b|[\w/.-]+\.go\b|package\s+comment)`)
		if len(found) > 0 && !strings.HasPrefix(page, "development/") {
			t.Errorf("%s sends its reader to %q: state the fact on the page, or link to another page", page, found)
		}
	}
}

// TestFoldersOfTestsAreListed compares the comment of package test with the folders and scripts beside it.
func TestFoldersOfTestsAreListed(t *testing.T) {
	entries, err := os.ReadDir("../..")
	check(t, err)
	var want []string
	for _, e := range entries {
		if e.Name() != "doc.go" {
			want = append(want, e.Name())
		}
	}
	listed := matches(t, "../test/doc.go", `(?m)^//\t(\S+)`)
	if slices.Sort(listed); !slices.Equal(listed, want) {
		t.Errorf("appliance/test/doc.go lists %q, but the folder has %q", listed, want)
	}
}
