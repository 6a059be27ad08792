// Package tiers decides which tests run when. It only reads the source tree; the runner executes its plans.
//
// One table (table.go and suites.go) divides all checks into parts and gives each part a tier. CI's plan depends on
// that table and on the change, never on the clock, so a developer and CI run the same tests.
//
// # Tiers
//
//   - static: format, layers, compatibility, the manual's references and lint. CI checks the console's types and
//     generated code only if their inputs changed.
//   - quick: `make test`.
//   - core: fencing, the model, stored data and a rolling upgrade. CI always runs these first three tiers.
//   - selected: other end-to-end tests, the race detector and short suites, at most 5 minutes per part.
//   - full: the model and the torture with default settings, and simulations seeded by the commit. CI never runs them.
//   - long: the other suites, with their bars, mutants and fuzz targets.
//
// Every test must belong to a part, and every product package to an About. Correct a row's duration when the runner
// reports that the part takes much longer.
//
// # Selection
//
// CI first selects parts with a changed end-to-end test, or a changed helper of that test in its file. Next come parts
// whose About or own packages changed, and then parts that import or run a changed package. Within a rank, more changed
// lines per second come first. If the clone lacks the base commit, all files count as changed.
//
// `make full` ranks parts in the same way, within its own budget. A long part is a candidate if its About changed, and
// its changed tests are candidates by themselves. appliance/docs/development/testing.md describes the whole procedure.
//
// `make stress` runs two busy loops, except beside aloneTests and the long tier. RUN also selects unchanged tests.
//
// # Builds
//
// Tests and build/test-bin have the tag invariants, and no inlining in appliance. Benchmarks and the suites pauses,
// scale, size and aging use the normal build. No test runs beside a build, and CI reuses no result. Clones share test
// programs only within one file system.
//
// # Disk error sweeps
//
// The parts direct-disk-faults and direct-chain-faults fail a coordinator's disk requests in turn. The latter takes
// every seventh request, and the suite disk-errors takes all. That suite also sweeps the source and destination disks
// of a daemon's services, with both snapshot formats; direct-service-faults and direct-service-chain-faults run a
// sample. A failed operation must leave the old or the new state. It is repeated on healthy disks, the power is cut
// without a flush, and the plain kernel or qemu-img reads the result.
package tiers

import (
	"regexp"
	"slices"
	"strings"
	"time"
)

// Tier says when a part runs. Plans run the tiers in this order.
type Tier int

// The tiers. `make full` always runs Static, Quick, Core and Full, and selects among the others.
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
	Seconds int    // the duration on two cores, including the build of the part's tests; for Long, see longMinutes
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
	// Timed marks a Long part that judges speed by the clock. Without ALL=1, `make full` runs only its changed tests.
	Timed bool
	// Reduced is set by Step.Reduce, not in the table.
	Reduced bool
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
