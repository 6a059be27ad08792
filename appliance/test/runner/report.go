package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"lunar/appliance/test/tiers"
)

// slowestShown is the length of the list of slow tests.
const slowestShown = 10

var errTestsFailed = errors.New("failed")

// jobResult is the outcome of one process.
type jobResult struct {
	folder       string
	tests        []string
	needsSubtest bool // a pattern chose subtests, so at least one must run
	err          error
	output       string
	took, cpu    time.Duration
}

// testReport prints each failure and each missed bar at once, and the rest at the end.
type testReport struct {
	out       io.Writer
	judgeSkip func(*testResult) error
	passed    func(jobResult) error // called for each process without a failure; may be nil

	mu       sync.Mutex // guards what follows, and out
	results  []*testResult
	cpu      map[string]time.Duration // by folder
	failures []string
}

func (r *testReport) printf(format string, args ...any) { _, _ = fmt.Fprintf(r.out, format, args...) }

func (r *testReport) add(j jobResult) {
	results, rest := parseOutput(j.folder, j.output)
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.cpu == nil {
		r.cpu = map[string]time.Duration{}
	}
	r.cpu[j.folder] += j.cpu
	r.results = append(r.results, results...)
	failed := len(r.failures)
	for _, t := range results {
		if t.verdict == verdictSkip {
			if err := r.judgeSkip(t); err != nil {
				t.verdict = verdictFail
				t.log += "    " + err.Error() + "\n"
			}
		}
		for _, miss := range missedBar.FindAllString(t.log, -1) {
			r.printf("%s %s: %s\n", t.folder, t.name, miss)
		}
		if t.verdict = cmp.Or(t.verdict, verdictFail); t.verdict == verdictFail {
			r.failures = append(r.failures, t.folder+" "+t.name)
			r.printf("--- FAIL: %s (%.2fs)\n%s", t.name, t.took.Seconds(), t.log)
		}
	}
	for _, name := range j.tests {
		if !slices.ContainsFunc(results, func(t *testResult) bool { return t.name == name }) {
			j.err = errors.Join(j.err, fmt.Errorf("%s did not run", name))
		}
	}
	if j.needsSubtest && !slices.ContainsFunc(results, (*testResult).isSubtest) {
		j.err = errors.Join(j.err, errors.New("no subtest matches the pattern"))
	}
	if j.err == nil && len(r.failures) == failed && r.passed != nil {
		j.err = r.passed(j)
	}
	if j.err == nil && len(r.failures) == failed {
		return
	}
	if len(r.failures) == failed {
		r.failures = append(r.failures, j.folder+" "+strings.Join(j.tests[:min(len(j.tests), 1)], ""))
	}
	r.printf("%s", rest)
	r.printf("FAIL\t%s%s\t%.1fs\t%v\n", tiers.ModulePrefix, j.folder, j.took.Seconds(), j.err)
}

// finish prints the summary. It returns an error if a test failed, or if none ran.
func (r *testReport) finish() error {
	tests := slices.DeleteFunc(slices.Clone(r.results), (*testResult).isSubtest)
	r.printSkips()
	slices.SortStableFunc(tests, func(a, b *testResult) int { return cmp.Compare(b.took, a.took) })
	r.printf("slowest tests:\n")
	for _, t := range tests[:min(len(tests), slowestShown)] {
		r.printf("  %6.1f s  %s %s\n", t.took.Seconds(), t.folder, t.name)
	}
	folders := slices.SortedFunc(maps.Keys(r.cpu), func(a, b string) int { return cmp.Compare(r.cpu[b], r.cpu[a]) })
	r.printf("most processor time:\n")
	for _, folder := range folders[:min(len(folders), slowestShown)] {
		r.printf("  %6.1f s  %s\n", r.cpu[folder].Seconds(), folder)
	}
	switch {
	case len(r.failures) > 0:
		return fmt.Errorf("%w:\n  %s", errTestsFailed, strings.Join(r.failures, "\n  "))
	case len(tests) == 0:
		return errors.New("no test ran")
	}
	return nil
}

// totals returns the closing line of a run.
func totals(results []*testResult) string {
	counts := map[string]int{}
	for _, t := range results {
		if !t.isSubtest() {
			counts[t.verdict]++
		}
	}
	return fmt.Sprintf("%d passed, %d failed, %d skipped", counts[verdictPass], counts[verdictFail], counts[verdictSkip])
}

// printSkips prints one line for each package and reason.
func (r *testReport) printSkips() {
	names := map[string][]string{}
	for _, t := range r.results {
		if t.verdict == verdictSkip {
			key := t.folder + ": " + t.lastEntry()
			names[key] = append(names[key], t.name)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(names)) {
		which := fmt.Sprintf("%d tests", len(names[key]))
		if len(names[key]) == 1 {
			which = names[key][0]
		}
		r.printf("skipped %s in %s\n", which, key)
	}
}

// listing returns a line for each test and subtest, in order.
func (r *testReport) listing() string {
	lines := make([]string, len(r.results))
	for i, t := range r.results {
		lines[i] = fmt.Sprintf("%s %s %s %.2f\n", t.folder, t.name, t.verdict, t.took.Seconds())
	}
	slices.Sort(lines)
	return strings.Join(lines, "")
}
