// Package tiers decides which tests run when. It only reads the source tree; the runner executes its plans.
//
// One table (table.go and suites.go) divides all checks into parts and gives each part a tier. A plan depends on that
// table and on the change, never on the clock, so a developer and CI run the same tests.
package tiers

import (
	"regexp"
	"slices"
	"strings"
	"time"
)

// Tier says when a part runs. Plans run the tiers in this order.
type Tier int

// `make full` runs every tier, but of Long only what the change touches.
const (
	Static   Tier = iota + 1 // in CI; a part with About only if its inputs changed
	Quick                    // in CI and in `make test`
	Core                     // in CI: the safety tests
	Selected                 // in CI if the change selects the part and the budget allows
	Full                     // not in CI
	Long                     // in a suite
)

func (t Tier) String() string {
	return [...]string{"none", "static", "quick", "core", "selected", "full", "long"}[t]
}

// Build names a way to compile tests. The zero value has the tag "invariants" and nothing else.
type Build string

// The other builds.
const (
	Race       Build = "race"
	Peer       Build = "peer"       // with giouring
	Production Build = "production" // without invariants, for measurements
)

// Part is a set of checks that run together and have one result.
//
// Lists are separated by spaces. Paths may omit "appliance/", and "appliance/test/" before "e2e".
type Part struct {
	Name    string
	Tier    Tier
	Suite   string // the suite that includes the part
	Seconds int    // the duration on two cores, including the build of the part's tests
	About   string // the files and folders whose change selects the part

	// Tests lists packages as FOLDER, FOLDER/... or "unit", each with an optional :REGEXP for the whole name after
	// "Test". An entry that begins with "-" excludes tests.
	Tests string
	// Uses keeps only the tests that refer to this name, such as "seeds.List", directly or through helpers.
	Uses string
	// Subtests and SkipSubtests are regular expressions that divide a long test among parts.
	Subtests, SkipSubtests string
	// Repeats makes the part run its tests even if another part owns them. Otherwise a test belongs to the first
	// part that lists it. It is implied by Build and by the tiers Full and Long.
	Repeats bool
	// PerPackage makes `make full` run a Long part's tests for the changed packages only.
	PerPackage bool
	// Make is a target that runs in place of test programs. It gets the part's packages in TEST_PACKAGES.
	Make string

	Debian string // sets of packages.sh, beside "client"
	Needs  string // make targets to build first
	Env    string // defaults of variables; the runner expands $ROOT, $CACHE, $LAST_RELEASE and $COMMIT_SEED

	Build       Build
	UserMode    bool          // takes the tests that call loopdev.NeedsDirect, and runs them in user-mode Linux
	HostNetwork bool          // the tests download something, or need the machine's own namespaces
	OnDisk      bool          // scratch files are too large for memory, or the tests measure the disk
	Short       bool          // -test.short
	Jobs        int           // processes at a time on two cores; 0 runs one process at a time
	Timeout     time.Duration // of each process; 0 for the runner's default
}

func (p *Part) ownsTests() bool { return !p.Repeats && p.Build == "" && p.Tier < Full }

// filter returns the tests that the part lists, whichever part owns them.
func (p *Part) filter(tests []*Test) []*Test {
	var included, excluded []func(*Test) bool
	for entry := range strings.FieldsSeq(p.Tests) {
		if rest, ok := strings.CutPrefix(entry, "-"); ok {
			excluded = append(excluded, matcher(rest))
		} else {
			included = append(included, matcher(entry))
		}
	}
	return keep(tests, func(t *Test) bool {
		matches := func(match func(*Test) bool) bool { return match(t) }
		return slices.ContainsFunc(included, matches) && !slices.ContainsFunc(excluded, matches) &&
			(p.Make != "" || t.UserMode == p.UserMode) && t.Peer == (p.Build == Peer) && (p.Uses == "" || t.uses(p.Uses))
	})
}

// matcher compiles one entry of Part.Tests.
func matcher(entry string) func(*Test) bool {
	packages, pattern, _ := strings.Cut(entry, ":")
	names := regexp.MustCompile("^(Test)?(" + pattern + ")$")
	top, recursive := strings.CutSuffix(fullPath(packages), "/...")
	return func(t *Test) bool {
		inPackage := t.Folder == top || recursive && within(top, t.Folder) || packages == "unit" && t.IsUnit()
		return inPackage && (pattern == "" || names.MatchString(t.Name))
	}
}

// fullPath expands a path of the table.
func fullPath(short string) string {
	switch top, _, _ := strings.Cut(short, "/"); top {
	case "e2e":
		return "appliance/test/" + short
	case "api", "arch", "cluster", "cmd", "config", "control", "daemon", "docs", "machine", "node", "service", "test":
		return "appliance/" + short
	}
	return short
}

// within reports whether path is top or lies below top.
func within(top, path string) bool { return path == top || strings.HasPrefix(path, top+"/") }

func keep[T any](all []T, wanted func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(all), func(v T) bool { return !wanted(v) })
}
