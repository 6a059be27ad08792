package faultdisk

import (
	"iter"
	"testing"
)

// Trial runs an operation from a fixed state under a fault, and judges what the operation has left. It returns whether
// the faulty request has come, and the operation's error.
type Trial func(Faults) (injected bool, err error)

// Selection chooses the requests of a kind that a sweep fails, by their ascending numbers.
type Selection func(Request) iter.Seq[int]

// EveryRequest is the Selection of a complete sweep.
func EveryRequest(Request) iter.Seq[int] {
	return func(yield func(int) bool) {
		for n := 1; yield(n); n++ {
		}
	}
}

// Sweep runs one trial for each selected read, bad sector, write and flush, until the operation makes no request of
// that number. It returns how many trials met their fault, and how many of those ended with an error.
func Sweep(t *testing.T, selection Selection, trial Trial) (injected, refused int) {
	t.Helper()
	for _, fault := range []Faults{{Fail: Read}, {Fail: Read, BadSector: true}, {Fail: Write}, {Fail: Flush}} {
		hits, failures := sweepKind(t, fault, selection, trial)
		t.Logf("%s (bad sector: %t): %d requests, of which %d made the operation fail",
			fault.Fail, fault.BadSector, hits, failures)
		injected += hits
		refused += failures
	}
	return injected, refused
}

func sweepKind(t *testing.T, fault Faults, selection Selection, trial Trial) (injected, refused int) {
	t.Helper()
	defer func() { // also after t.Fatal in the trial
		if t.Failed() {
			t.Logf("the last fault was %+v", fault)
		}
	}()
	for fault.FailAt = range selection(fault.Fail) {
		fault.Seed = uint64(fault.FailAt)
		hit, err := trial(fault)
		if t.Failed() || err != nil && !hit {
			t.Fatalf("injected: %t; the operation returns %v", hit, err)
		}
		if !hit {
			break
		}
		injected++
		if err != nil {
			refused++
		}
	}
	return injected, refused
}
