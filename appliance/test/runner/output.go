package main

import (
	"bytes"
	"io"
	"regexp"
	"strings"
	"time"
)

// frame begins each line that package testing itself prints under -test.v=test2json.
const frame = "\x16"

// The verdicts of package testing.
const (
	verdictPass = "PASS"
	verdictFail = "FAIL"
	verdictSkip = "SKIP"
)

// testResult is the outcome of a test or a subtest.
type testResult struct {
	folder, name string
	verdict      string // "" if the program ended in the middle of it
	took         time.Duration
	log          string
}

func (r *testResult) isSubtest() bool { return strings.Contains(r.name, "/") }

var (
	missedBar   = regexp.MustCompile(`missed a bar.*`) // from package bars
	turnLine    = regexp.MustCompile(`^=== (?:RUN|CONT|NAME|PAUSE) *(\S*)`)
	verdictLine = regexp.MustCompile(`^ *--- (PASS|FAIL|SKIP): (\S+) \((\S+)\)`)
	logEntry    = regexp.MustCompile(`(?m)^ +\w+\.go:\d+: (.*)$`)
)

// parseOutput returns the tests in a program's output, and the lines that belong to none of them.
func parseOutput(folder, output string) (results []*testResult, rest string) {
	logs := map[string]*strings.Builder{"": {}}
	byName := map[string]*testResult{}
	current := ""
	for i, part := range strings.Split(output, frame) {
		if i > 0 {
			var line string
			line, part, _ = strings.Cut(part, "\n")
			current = ""
			if m := turnLine.FindStringSubmatch(line); m != nil {
				current = m[1]
			} else if m := verdictLine.FindStringSubmatch(line); len(m) > 0 && byName[m[2]] != nil {
				byName[m[2]].verdict = m[1]
				byName[m[2]].took, _ = time.ParseDuration(m[3])
			}
			if logs[current] == nil {
				logs[current], byName[current] = &strings.Builder{}, &testResult{folder: folder, name: current}
				results = append(results, byName[current])
			}
		}
		logs[current].WriteString(part)
	}
	for _, r := range results {
		r.log = logs[r.name].String()
	}
	return results, logs[""].String()
}

// lastEntry returns the first line of what the test logged last. For a skipped test that is the reason.
func (r *testResult) lastEntry() string {
	entries := logEntry.FindAllStringSubmatch(r.log, -1)
	if entries == nil {
		return ""
	}
	return entries[len(entries)-1][1]
}

// unframedWriter passes a test program's output on without the frames.
type unframedWriter struct{ to io.Writer }

func (w unframedWriter) Write(p []byte) (int, error) {
	_, err := w.to.Write(bytes.ReplaceAll(p, []byte(frame), nil))
	return len(p), err
}
