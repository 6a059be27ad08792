// Package seeds chooses the seeds of tests. They are the same in every run unless a variable says
// otherwise: LUNAR_SEED replays one, LUNAR_SEEDS sets how many a simulation runs, and
// LUNAR_FIRST_SEED sets where they begin.
//
// A seed that has found a fault stays a test. Add it to testdata/seeds.txt of the simulation's package, as a line like
//
//	TestSimulation 100912 # an acknowledged write was lost
package seeds

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// keptFile lists the seeds that have found a fault, relative to the package's folder.
const keptFile = "testdata/seeds.txt"

// List returns the seeds of a simulation: only LUNAR_SEED, or 1 to LUNAR_SEEDS, or 1 to n. Under the
// race detector a tenth of n is left, and at least two. The test's kept seeds follow, except in a replay.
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
	kept, err := Kept(".")
	if err != nil {
		t.Fatal(err)
	}
	name, _, _ := strings.Cut(t.Name(), "/")
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("to keep a failing seed as a test, add the line \"%s SEED\" to %s", name, keptFile)
		}
	})
	for _, seed := range kept[name] {
		if !slices.Contains(list, seed) {
			list = append(list, seed)
		}
	}
	return list
}

// Kept returns the seeds that have found a fault in a package, by the name of the test.
func Kept(folder string) (map[string][]uint64, error) {
	file := filepath.Join(folder, keptFile)
	text, err := os.ReadFile(file)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	kept, err := parseKept(string(text))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	return kept, nil
}

func parseKept(text string) (map[string][]uint64, error) {
	kept := map[string][]uint64{}
	for line := range strings.Lines(text) {
		line, _, _ = strings.Cut(line, "#")
		fields := strings.Fields(line)
		if len(fields) == 0 {
			continue
		}
		if len(fields) != 2 {
			return nil, fmt.Errorf("%q is not a test's name and a seed", line)
		}
		seed, err := strconv.ParseUint(fields[1], 10, 64)
		if err != nil {
			return nil, err
		}
		kept[fields[0]] = append(kept[fields[0]], seed)
	}
	return kept, nil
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
