package reflink

import (
	"math/rand/v2"
	"testing"
	"time"
)

func TestCloneStepsShrinkOnlyForTheirOwnWork(t *testing.T) {
	const total, ms = 100_000, time.Millisecond
	for name, c := range map[string]struct {
		wait, perExtent time.Duration // the wait varies between none and twice this
		least, most     int           // extents of a mean step
	}{
		"an idle disk":            {0, 10 * time.Microsecond, 250, 256},
		"a hard disk under load":  {10 * ms, 10 * time.Microsecond, 150, 256},
		"a busy CPU":              {0, 100 * time.Microsecond, 30, 64},
		"slow reads of metadata":  {0, 2 * ms, 14, 17},
		"a hard disk, a busy CPU": {10 * ms, 200 * time.Microsecond, 40, 120},
	} {
		rng, s, steps := rand.New(rand.NewPCG(1, 1)), newCloneStepper(), 0
		for left := total; left > 0; steps++ {
			n := s.budget()
			s.record(time.Duration(rng.Int64N(int64(2*c.wait)+1)) + time.Duration(n)*c.perExtent)
			left -= n
		}
		if mean := total / steps; mean < c.least || mean > c.most {
			t.Errorf("%s: %d extents in a step, want %d to %d", name, mean, c.least, c.most)
		}
	}
}
