package health

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/internal/metrics"
	"lunar/appliance/service/problemkind"
)

const (
	// sampleAge is how long a sample serves all scrapes.
	sampleAge = 5 * time.Second
	// sampleWait bounds a scrape's wait for a new sample. After it, the scrape gets the previous sample.
	sampleWait = time.Second
	// hangLimit is the duration beyond which an assessment is itself a problem.
	hangLimit = 30 * time.Second
)

// Sampler gives the problems to the metrics. It assesses the cluster only when a scrape asks, and runs one assessment
// at a time. A node that nobody scrapes does no work, and a hung database or disk blocks a single goroutine.
type Sampler struct {
	node string
	wake chan struct{}

	mu    sync.Mutex           // guards what follows
	last  *metrics.HealthStats // nil before the first assessment has ended; never changed in place
	began time.Time            // of the running assessment
	done  chan struct{}        // closed when the running assessment ends; nil if none runs
}

// NewSampler returns a Sampler. It starts no goroutine.
func NewSampler(node string) *Sampler { return &Sampler{node: node, wake: make(chan struct{}, 1)} }

// Run assesses the cluster on demand until ctx ends.
func (s *Sampler) Run(ctx context.Context, assess ClusterSource) {
	var previous []api.Problem
	for {
		select {
		case <-s.wake:
		case <-ctx.Done():
			return
		}
		problems, unknown := assess(ctx)
		if ctx.Err() != nil {
			return // the errors of a stopping node are no problems
		}
		sample := newSample(slices.Concat(problems, unjudged(previous, problems, unknown)), time.Now())
		previous = sample.Problems
		s.mu.Lock()
		s.last = sample
		close(s.done)
		s.done = nil
		s.mu.Unlock()
	}
}

// unjudged returns the previous problems that cannot be judged now. Dropping them would resolve their alerts.
func unjudged(previous, current []api.Problem, unknown []string) []api.Problem {
	keys := map[string]bool{}
	for _, p := range current {
		keys[p.Key] = true
	}
	return slices.DeleteFunc(slices.Clone(previous), func(p api.Problem) bool {
		covers := func(prefix string) bool { return strings.HasPrefix(p.Key, prefix) }
		return keys[p.Key] || !slices.ContainsFunc(unknown, covers)
	})
}

func newSample(problems []api.Problem, checked time.Time) *metrics.HealthStats {
	a := statusBuilder{Status: api.Status{Problems: problems}}
	a.finish()
	return &metrics.HealthStats{Health: a.Health, Problems: a.Problems, Checked: checked}
}

// Stats returns the newest sample, or nil if there is no sample yet. It waits for at most sampleWait.
func (s *Sampler) Stats() *metrics.HealthStats {
	if done, began := s.refresh(); done != nil {
		select {
		case <-done:
		case <-time.After(sampleWait - time.Since(began)):
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.done == nil || time.Since(s.began) < hangLimit {
		return s.last
	}
	hangs := []api.Problem{problemkind.StatusHangs.Newf(named(s.node),
		"node %s cannot determine the cluster's status within %v", s.node, hangLimit)}
	if s.last == nil {
		return newSample(hangs, time.Time{})
	}
	return newSample(append(hangs, s.last.Problems...), s.last.Checked)
}

// refresh starts an assessment if the sample is old, and returns the running assessment, if any.
func (s *Sampler) refresh() (done <-chan struct{}, began time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.done == nil && (s.last == nil || time.Since(s.last.Checked) >= sampleAge) {
		s.done = make(chan struct{})
		s.began = time.Now()
		s.wake <- struct{}{} // has room: the previous signal was taken before done was cleared
	}
	return s.done, s.began
}
