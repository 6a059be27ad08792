package bars

import (
	"testing"
	"time"
)

// verdictRecorder counts what a test was told.
type verdictRecorder struct {
	testing.TB
	errors, logs int
}

func (r *verdictRecorder) Errorf(string, ...any) { r.errors++ }
func (r *verdictRecorder) Logf(string, ...any)   { r.logs++ }

func TestOnlyAnEnforcedBarFails(t *testing.T) {
	for _, c := range []struct {
		setting      string
		took         time.Duration
		errors, logs int
	}{
		{"1", time.Second, 0, 0},
		{"1", time.Second + 1, 1, 0},
		{"", time.Second, 0, 0},
		{"", time.Hour, 0, 1},
	} {
		t.Setenv("LUNAR_BARS", c.setting)
		r := &verdictRecorder{TB: t}
		AtMost(r, "a move", c.took, time.Second)
		if r.errors != c.errors || r.logs != c.logs {
			t.Errorf("%+v: %d errors, %d logs", c, r.errors, r.logs)
		}
	}
}

func TestBrokenPromiseAlwaysFails(t *testing.T) {
	for _, c := range []struct {
		setting      string
		took         time.Duration
		errors, logs int
	}{
		{"", time.Second, 0, 0},
		{"", 3 * time.Second, 0, 1},
		{"", 3*time.Second + 1, 1, 0},
		{"1", time.Second, 0, 0},
		{"1", time.Second + 1, 1, 0},
		{"1", time.Hour, 1, 0},
	} {
		t.Setenv("LUNAR_BARS", c.setting)
		r := &verdictRecorder{TB: t}
		PromiseWithMargin(r, "a refusal", c.took, time.Second, 2*time.Second)
		if r.errors != c.errors || r.logs != c.logs {
			t.Errorf("%+v: %d errors, %d logs", c, r.errors, r.logs)
		}
	}
}
