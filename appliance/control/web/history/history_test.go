package history

import (
	"encoding/json"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
)

var midnight = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

// twoNodes is a measurement in which each of two nodes reads at that rate.
func twoNodes(at time.Time, iops float64, p99 time.Duration) *api.Top {
	n := api.TopNode{Rates: api.Rates{Read: api.Flow{IOPS: iops}, All: api.Flow{P99: p99}}}
	n.Split.CachedRead = iops / 2
	return &api.Top{Time: at, Nodes: []api.TopNode{n, n}}
}

func TestDayHasMeanRateAndWorstLatency(t *testing.T) {
	var s Store
	s.Add(twoNodes(midnight, 100, time.Millisecond))
	s.Add(twoNodes(midnight.Add(Window), 200, time.Second))
	s.Add(twoNodes(midnight.Add(2*Window), 600, time.Millisecond))
	h := s.Until(midnight.Add(time.Minute))
	day := h.Day.Samples
	if len(h.Hour.Samples) != 3 || len(day) != 1 || day[0].ReadIOPS != 600 || day[0].CachedIOPS != 300 ||
		day[0].P99 != time.Second {
		t.Errorf("%+v", h)
	}
}

func TestBoundedAndSaved(t *testing.T) {
	var s, loaded Store
	now := midnight
	for range 50 * time.Hour / Window {
		now = now.Add(Window)
		s.Add(twoNodes(now, 1234.567, time.Second))
	}
	if len(s.hour) != maxSamples || len(s.day) != maxSamples {
		t.Errorf("%d and %d samples", len(s.hour), len(s.day))
	}
	if age := now.Sub(time.UnixMilli(s.day[0].At)); age < 24*time.Hour-2*dayStep {
		t.Errorf("the oldest sample is %v old", age)
	}
	path := filepath.Join(t.TempDir(), "history")
	if err := s.Save(path, now); err != nil {
		t.Fatal(err)
	}
	if err := loaded.Load(path); err != nil || !reflect.DeepEqual(loaded.Until(now), s.Until(now)) {
		t.Errorf("what was loaded differs; error %v", err)
	}
	if h := s.Until(now.Add(24 * time.Hour)); len(h.Day.Samples)+len(h.Hour.Samples) > 0 {
		t.Error("samples outlive their day")
	}
}

func TestClockSetBack(t *testing.T) {
	var s Store
	for _, minute := range []time.Duration{0, 30, 10} {
		s.Add(twoNodes(midnight.Add(minute*time.Minute), float64(minute), 0))
	}
	if len(s.day) != 2 || s.day[1].ReadIOPS != 20 {
		t.Errorf("%+v", s.day)
	}
}

func FuzzDecode(f *testing.F) {
	f.Add(`{"day":{"samples":[{"at":900000},{"at":5,"readIOPS":3e38},{"at":6,"readIOPS":3e38}]}}`)
	f.Add(`{"hour":{"samples":[{"at":1,"windows":-1},`)
	f.Fuzz(func(t *testing.T, text string) {
		var s Store
		_ = s.decode(strings.NewReader(text))
		for _, series := range [][]api.LoadSample{s.hour, s.day} {
			if _, err := json.Marshal(series); err != nil || len(series) > maxSamples {
				t.Fatal(len(series), err)
			}
			for i := 1; i < len(series); i++ {
				if series[i-1].At >= series[i].At {
					t.Fatalf("out of order: %+v", series)
				}
			}
		}
	})
}
