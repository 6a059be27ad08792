package timeseries

import "strings"

// Query selects the steps that start in [From, Until). Times are in Unix seconds.
type Query struct {
	From   int64  `json:"from"`
	Until  int64  `json:"until"`
	Step   int64  `json:"step"`   // from StepFor
	Chart  string `json:"chart"`  // the series that is returned step by step
	Prefix string `json:"prefix"` // of the series that are summed
}

// Step is a part of a chart.
type Step struct {
	Counts Counts  `json:"counts"`
	Hits   float64 `json:"hits,omitempty"` // of the read cache
	// Seconds is the measured time. It exceeds the step if the clock was set back, so that rates stay true.
	Seconds float64 `json:"seconds"`
}

// Result answers a Query.
type Result struct {
	Steps   map[int64]Step `json:"steps"` // by their start
	Sums    Series         `json:"sums"`
	Damaged bool           `json:"damaged"` // a part of the period could not be read

	Hits map[string]float64 `json:"hits,omitempty"` // of the read cache, by the names in Sums
}

// Merge adds the result of another node, which has measured during the same time.
func (r *Result) Merge(other Result) {
	for start, s := range other.Steps {
		s.Seconds = max(0, s.Seconds-r.Steps[start].Seconds)
		r.addStep(start, s)
	}
	for name, c := range other.Sums {
		r.Sums.Add(name, c)
	}
	for name, hits := range other.Hits {
		r.Hits[name] += hits
	}
}

func (r *Result) addStep(start int64, more Step) {
	s := r.Steps[start]
	s.Counts.Add(more.Counts)
	s.Hits += more.Hits
	s.Seconds += more.Seconds
	r.Steps[start] = s
}

func (r *Result) addSum(q Query, name string, c Counts) {
	name, isHits := strings.CutPrefix(name, hitsPrefix)
	switch {
	case !strings.HasPrefix(name, q.Prefix) || c == (Counts{}):
	case isHits:
		r.Hits[name] += c[Reads]
	default:
		r.Sums.Add(name, c)
	}
}

func (r *Result) addSegment(q Query, c segmentContent) {
	sums := make([]Counts, len(c.names))
	chartHits := hitsPrefix + q.Chart
	for _, f := range c.frames {
		step := Step{Seconds: float64(f.seconds)}
		f.each(func(i int, v values) {
			sums[i].Add(countsOf(v))
			switch c.names[i] {
			case q.Chart:
				step.Counts = countsOf(v)
			case chartHits:
				step.Hits = float64(v[Reads])
			}
		})
		r.addStep(f.start, step)
	}
	for i, name := range c.names {
		r.addSum(q, name, sums[i])
	}
}

// Query reads the I/O history.
func (s *Store) Query(q Query) Result {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := Result{Steps: map[int64]Step{}, Sums: Series{}, Hits: map[string]float64{}}
	for i := range s.tiers {
		t := &s.tiers[i]
		if t.step != q.Step {
			continue
		}
		r.Damaged = t.log.scan(q.From, q.Until, func(c segmentContent) { r.addSegment(q, c) })
		if t.pending != nil && t.start >= q.From && t.start < q.Until {
			r.addStep(t.start, Step{
				Counts: t.pending[q.Chart], Hits: t.pending[hitsPrefix+q.Chart][Reads], Seconds: float64(t.seconds),
			})
			for name, c := range t.pending {
				r.addSum(q, name, c)
			}
		}
	}
	return r
}
