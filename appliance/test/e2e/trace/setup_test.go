// Package trace slows down a real disk and a real network, and checks that tracing attributes the
// delay to the right stage.
package trace

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

const (
	mib   = int64(1) << 20
	limit = 2 * time.Minute // against a hang

	target = "iqn.2026-01.lunar.test:trace"

	// delay is the injected latency. It falls into the bucket of 8.4 to 16.8 ms; a busy machine may
	// add to it.
	delay   = 10 * time.Millisecond
	atLeast = 8 * time.Millisecond
	atMost  = 40 * time.Millisecond
)

func TestMain(m *testing.M) { labtest.Main(m) }

// onlyLong leaves tests that assert times to `make suite NAME=trace`.
func onlyLong(t *testing.T) {
	t.Helper()
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("judges times: LUNAR_LONG=1, or make suite NAME=trace")
	}
}

// collectTrace sums the node's trace reports during work, until enough returns true.
func collectTrace(
	ctx context.Context, t *testing.T, client *api.Client, q api.TraceQuery, work func(), enough func(*traceTotals) bool,
) *traceTotals {
	t.Helper()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s := &traceTotals{stages: map[string]*api.Histogram{}}
	begun := false
	q.Interval = 100 * time.Millisecond
	done := make(chan struct{})
	err := client.TraceIO(ctx, q, func(r api.TraceIO) error {
		if !begun {
			begun = true
			go func() { defer close(done); work() }()
		}
		s.add(&r)
		if enough(s) {
			cancel()
		}
		return nil
	})
	if begun {
		<-done
	}
	if err != nil && !errors.Is(err, context.Canceled) {
		t.Fatal(err)
	}
	if !enough(s) {
		t.Fatalf("the node did not say enough of its I/O: %s", s)
	}
	return s
}

// traceTotals is the sum of some reports.
type traceTotals struct {
	stages map[string]*api.Histogram // by name
	slow   []api.SlowCommand
	notes  []string
}

func (s *traceTotals) add(r *api.TraceIO) {
	for i := range r.Stages {
		st := &r.Stages[i]
		if s.stages[st.Name] == nil {
			s.stages[st.Name] = &api.Histogram{}
		}
		s.stages[st.Name].Add(&st.Times)
	}
	s.slow = append(s.slow, r.Slow...)
	s.notes = r.Notes
}

func (s *traceTotals) count(stage string) uint64 {
	if h := s.stages[stage]; h != nil {
		return h.Count
	}
	return 0
}

func (s *traceTotals) String() string {
	var b strings.Builder
	for name, h := range s.stages {
		b.WriteString(name + ": " + h.Quantile(0.5).String() + ", ")
	}
	return b.String() + strings.Join(s.notes, "; ")
}

// expectedTrace describes how a delay must appear.
type expectedTrace struct {
	slow, fast   []string // stages with a median of about the delay, and well below it
	command      string   // prefix of the slowest command's name
	longestStage string   // the stage in which it spent most of its time
}

// mismatches returns the differences from e.
func (s *traceTotals) mismatches(e expectedTrace) (out []string) {
	for _, name := range e.slow {
		if h := s.stages[name]; h == nil || h.Quantile(0.5) < atLeast || h.Quantile(0.5) > atMost {
			out = append(out, fmt.Sprintf("stage %s does not show a delay of %v", name, delay))
		}
	}
	for _, name := range e.fast {
		if h := s.stages[name]; h != nil && h.Quantile(0.5) >= atLeast {
			out = append(out, fmt.Sprintf("stage %s shows a delay that is not its", name))
		}
	}
	if len(s.notes) > 0 {
		out = append(out, fmt.Sprintf("the node does not know all: %q", s.notes))
	}
	found := false
	for i := range s.slow {
		c := &s.slow[i]
		sum, longest, where := stageTimes(c)
		if sum != c.Took {
			out = append(out, fmt.Sprintf("%s took %v, its stages %v", c.Command, c.Took, sum))
		}
		found = found || strings.HasPrefix(c.Command,
			e.command) && where == e.longestStage && longest >= atLeast && c.Image == "Volume1/disk.img"
	}
	if !found {
		out = append(out, fmt.Sprintf("no slow %s spent most of its time in stage %s: %+v", e.command, e.longestStage, s.slow))
	}
	return out
}

// stageTimes returns the sum of a command's stages and the longest of them.
func stageTimes(c *api.SlowCommand) (sum, longest time.Duration, where string) {
	for _, st := range c.Stages {
		if sum += st.Took; st.Took > longest {
			longest, where = st.Took, st.Name
		}
	}
	return sum, longest, where
}

// maxAttempts bounds the repetitions of a measurement. Other load can slow any stage once, but a
// wrong attribution shows every time.
const maxAttempts = 6

// measureUntilExpected measures until all is as expected.
func measureUntilExpected(t *testing.T, e expectedTrace, measure func() *traceTotals) {
	t.Helper()
	for i := range maxAttempts {
		s := measure()
		wrong := s.mismatches(e)
		if len(wrong) == 0 {
			return
		}
		t.Logf("try %d: %s: %s", i+1, strings.Join(wrong, "; "), s)
	}
	t.Errorf("in none of %d tries was the delay where it belongs", maxAttempts)
}

// repeat runs a command several times in one qemu-io process.
func repeat(ctx context.Context, t *testing.T, e *lab.Export, times int, command string) {
	commands := make([]string, times)
	for i := range commands {
		commands[i] = command
	}
	if _, err := lab.QemuIO(ctx, e.URLs[0], commands...); err != nil {
		t.Error(err)
	}
}
