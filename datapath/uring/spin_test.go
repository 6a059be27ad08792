package uring_test

import (
	"runtime"
	"slices"
	"testing"
	"time"

	"lunar/datapath/uring"
	"lunar/datapath/uring/uringtest"
	"lunar/internal/eventually"
)

// TestSpinLearns plays waits of 20 µs with one of another kind among them.
func TestSpinLearns(t *testing.T) {
	const short, row, count, odd = 20 * time.Microsecond, 50, 100, 80
	for _, c := range []struct {
		name     string
		underWay int
		odd      time.Duration // the length of the wait with that number
		busy     []int         // bounds of the ranges of waits that spin
	}{
		{"commands one at a time", 1, short, []int{row, count}},
		{"one slow command", 0, time.Second, []int{row, count}},
		{"eight hosts at depth 1", 8, short, []int{row, count}},
		{"a deep queue", 9, short, nil},
		{"a rival for the CPU", 1, -3 * time.Millisecond, []int{row, odd + 1}},
	} {
		want := make([]bool, count)
		for span := range slices.Chunk(c.busy, 2) {
			for i := span[0]; i < span[1]; i++ {
				want[i] = true
			}
		}
		waits := slices.Repeat([]time.Duration{short}, count)
		waits[odd] = c.odd
		if got := uring.Waits(c.underWay, waits...); !slices.Equal(got, want) {
			t.Errorf("%s:\nbusy %v\nwant %v", c.name, got, want)
		}
	}
}

// TestSpinIsBounded repeats patterns of waits, and counts the share of busy ones.
func TestSpinIsBounded(t *testing.T) {
	const short, stolen = 30 * time.Microsecond, -3 * time.Millisecond
	for _, c := range []struct {
		name        string
		pattern     []time.Duration
		least, most float64
	}{
		{"an initiator that thinks", []time.Duration{short, short, short, time.Millisecond}, 0, 0},
		{"5,000 commands a second", []time.Duration{short, 130 * time.Microsecond}, 0, 0},
		{"a host that waits for an array", []time.Duration{150 * time.Microsecond, 10 * time.Microsecond}, 0, 0},
		{"a host that waits for an SSD", []time.Duration{70 * time.Microsecond, short}, 0.98, 1},
		{"a rival that stays", []time.Duration{stolen}, 0, 0.001},
		{"a stall each 100 ms", append(slices.Repeat([]time.Duration{short}, 3300), stolen), 0.98, 1},
	} {
		all := uring.Waits(1, slices.Repeat(c.pattern, 100000/len(c.pattern))...)
		busy := slices.DeleteFunc(slices.Clone(all), func(b bool) bool { return !b })
		if share := float64(len(busy)) / float64(len(all)); share < c.least || share > c.most {
			t.Errorf("%s: %.4f of the waits are busy, want %v to %v", c.name, share, c.least, c.most)
		}
	}
}

// TestSpin keeps a ring busy with one read at a time, and then leaves it alone.
func TestSpin(t *testing.T) {
	if runtime.NumCPU() < 2 {
		t.Skip("this machine has one CPU, and a ring without a second does not spin")
	}
	for name, c := range map[string]struct {
		limit time.Duration
		spins bool
	}{"by default": {0, true}, "never": {uring.NoSpin, false}} {
		t.Run(name, func(t *testing.T) {
			e := uringtest.Open(t, uring.Options{Spin: c.limit})
			reads, first := transfers(t, e, uring.Read, make([]byte, 512)), 0
			eventually.True(t, "a busy wait", func() bool { // a ring does not spin beside a rival for its CPU
				reads.run(t, 10000)
				first = spins(t, e)
				return first > 0 || !c.spins
			})
			if first > 0 != c.spins {
				t.Errorf("%d busy waits", first)
			}
			for range 20 { // long waits use up the credit
				time.Sleep(5 * time.Millisecond)
				first = spins(t, e)
			}
			time.Sleep(100 * time.Millisecond)
			if n := spins(t, e) - first; n > 0 {
				t.Errorf("%d busy waits without work", n)
			}
		})
	}
}

func spins(t *testing.T, e *uring.Engine) (n int) {
	t.Helper()
	onRing(t, e, func(r *uring.Ring) { n = uring.Spins(r) })
	return n
}
