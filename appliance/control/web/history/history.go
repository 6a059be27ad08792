// Package history keeps the load of the last 24 hours for the console's charts: a sample per Window
// for the last hour, and one per two minutes for the day. It has no clock and no goroutine: the
// caller measures, calls Add, and decides when to Save.
package history

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"slices"
	"sync"
	"time"

	"lunar/appliance/api"
)

// Window is how long one measurement should last.
const Window = 5 * time.Second

const (
	dayStep    = 2 * time.Minute
	maxSamples = 720     // of a series: an hour of Window, a day of dayStep
	maxFile    = 1 << 20 // bytes that Load reads; both series take less than half of it
)

// Store holds the samples. The zero value is empty; its methods may be called concurrently.
type Store struct {
	mu        sync.Mutex // guards both series
	hour, day []api.LoadSample
}

// Add records a measurement.
func (s *Store) Add(top *api.Top) {
	sample := sampleOf(top)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.hour = insert(s.hour, sample, Window)
	s.day = insert(s.day, sample, dayStep)
}

func sampleOf(top *api.Top) api.LoadSample {
	s := api.LoadSample{At: top.Time.UnixMilli(), Windows: 1}
	for i := range top.Nodes {
		n := &top.Nodes[i]
		s.ReadIOPS += float32(n.Read.IOPS)
		s.WriteIOPS += float32(n.Write.IOPS)
		s.ReadBytes += float32(n.Read.Bandwidth)
		s.WriteBytes += float32(n.Write.Bandwidth)
		s.Direct += float32(n.Split.DirectRead + n.Split.DirectWrite)
		s.Redirected += float32(n.Split.RedirectedRead + n.Split.RedirectedWrite)
		s.CachedIOPS += float32(n.Split.CachedRead)
		s.P50, s.P99 = max(s.P50, n.All.P50), max(s.P99, n.All.P99)
	}
	return s
}

// insert keeps a series ordered, with one sample per step and maxSamples at most. Samples that are
// later than the new one are dropped: the clock was set back.
func insert(series []api.LoadSample, s api.LoadSample, step time.Duration) []api.LoadSample {
	n := len(series)
	for n > 0 && series[n-1].At > s.At {
		n--
	}
	if ms := step.Milliseconds(); n > 0 && series[n-1].At/ms == s.At/ms {
		n--
		s = merge(series[n], s)
	}
	return append(series[max(0, n+1-maxSamples):n], s)
}

func merge(a, b api.LoadSample) api.LoadSample {
	windows := a.Windows + b.Windows
	weight := float64(b.Windows) / float64(windows)
	mean := func(x, y float32) float32 { return float32(float64(x)*(1-weight) + float64(y)*weight) }
	return api.LoadSample{
		At: b.At, Windows: windows, P50: max(a.P50, b.P50), P99: max(a.P99, b.P99),
		ReadIOPS: mean(a.ReadIOPS, b.ReadIOPS), WriteIOPS: mean(a.WriteIOPS, b.WriteIOPS),
		ReadBytes: mean(a.ReadBytes, b.ReadBytes), WriteBytes: mean(a.WriteBytes, b.WriteBytes),
		Direct: mean(a.Direct, b.Direct), Redirected: mean(a.Redirected, b.Redirected),
		CachedIOPS: mean(a.CachedIOPS, b.CachedIOPS),
	}
}

// Until returns a copy of the hour and the day that end at now.
func (s *Store) Until(now time.Time) api.History {
	recent := func(series []api.LoadSample, step time.Duration) api.LoadSeries {
		from := now.Add(-maxSamples * step).UnixMilli()
		outside := func(s api.LoadSample) bool { return s.At <= from || s.At > now.UnixMilli() }
		all := append([]api.LoadSample{}, series...)
		return api.LoadSeries{Step: step, Samples: slices.DeleteFunc(all, outside)}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return api.History{Now: now.UnixMilli(), Hour: recent(s.hour, Window), Day: recent(s.day, dayStep)}
}

// Save replaces the file at path. It does not sync: the cluster's database shares the disk, and a
// chart is not worth delaying it.
func (s *Store) Save(path string, now time.Time) error {
	data, err := json.Marshal(s.Until(now))
	if err != nil {
		return err
	}
	part := path + ".new"
	if err := os.WriteFile(part, data, 0o600); err != nil {
		_ = os.Remove(part)
		return err
	}
	return os.Rename(part, path)
}

// Load replaces the samples by those that Save wrote. An error leaves the Store as it was.
func (s *Store) Load(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	if err := s.decode(f); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	return nil
}

func (s *Store) decode(r io.Reader) error {
	var saved api.History
	if err := json.NewDecoder(io.LimitReader(r, maxFile)).Decode(&saved); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.hour, s.day = rebuild(saved.Hour.Samples, Window), rebuild(saved.Day.Samples, dayStep)
	return nil
}

// rebuild gives samples from a file the order and the bounds that insert keeps.
func rebuild(saved []api.LoadSample, step time.Duration) (series []api.LoadSample) {
	for _, s := range saved {
		s.Windows = min(max(s.Windows, 1), int(step/Window))
		series = insert(series, s, step)
	}
	return series
}
