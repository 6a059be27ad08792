// Package seeds chooses the seeds of tests. They are the same in every run unless a variable says
// otherwise: LUNAR_SEED replays one, LUNAR_SEEDS sets how many a simulation runs, and
// LUNAR_FIRST_SEED sets where they begin.
package seeds

import (
	"os"
	"strconv"
	"testing"
)

// List returns the seeds of a simulation: only LUNAR_SEED, or 1 to LUNAR_SEEDS, or 1 to n. Under the
// race detector a tenth of n is left, and at least two.
func List(t testing.TB, n int) []uint64 {
	t.Helper()
	if seed, ok := Replay(t); ok {
		return []uint64{seed}
	}
	if count, ok := variable(t, "LUNAR_SEEDS"); ok {
		if count == 0 {
			t.Fatal("LUNAR_SEEDS: a simulation needs at least one seed")
		}
		n = int(count)
	} else if raceDetector {
		n = min(n, max(n/10, 2))
	}
	list := Fixed(n)
	if first, ok := variable(t, "LUNAR_FIRST_SEED"); ok {
		for i := range list {
			list[i] = first + uint64(i)
		}
	}
	return list
}

// Fixed returns 1 to n, whatever the variables and the build. It is for a test whose verdict needs
// that many, such as the search for a mutant.
func Fixed(n int) []uint64 {
	list := make([]uint64, n)
	for i := range list {
		list[i] = uint64(i) + 1
	}
	return list
}

// One returns the seed of a test that runs once: LUNAR_SEED, or 1. It is logged if the test fails.
func One(t testing.TB) uint64 {
	t.Helper()
	seed, ok := Replay(t)
	if !ok {
		seed = 1
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("LUNAR_SEED=%d", seed)
		}
	})
	return seed
}

// Replay returns LUNAR_SEED and whether it is set, for a simulation that prints the run it replays.
func Replay(t testing.TB) (seed uint64, ok bool) {
	t.Helper()
	return variable(t, "LUNAR_SEED")
}

func variable(t testing.TB, name string) (value uint64, ok bool) {
	t.Helper()
	text := os.Getenv(name)
	if text == "" {
		return 0, false
	}
	value, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		t.Fatalf("%s: %v", name, err)
	}
	return value, true
}
