package sequential

import (
	"math/rand/v2"
	"testing"

	"lunar/datapath/layout"
)

const mib = 1 << 20

var testWindow = Window{Divisor: 8, Min: mib, Max: 8 * mib}

func mibAt(n int64) layout.Range { return layout.Range{Off: n * mib, Len: mib} }

func TestWindowGrowsWithTheStream(t *testing.T) {
	var d Detector
	var prepared int64
	for n := range int64(200) {
		ahead := d.Observe(mibAt(n), testWindow)
		written := (n + 1) * mib
		if ahead.Len > 0 {
			if ahead.Off != max(prepared, written) {
				t.Fatalf("after %d MiB: %v does not continue at %d", n+1, ahead, max(prepared, written))
			}
			prepared = ahead.End()
		}
		window := min(written/8, 8*mib) / mib * mib
		if lead := prepared - written; lead > window || window >= mib && lead < window/2 {
			t.Fatalf("after %d MiB: %d bytes are prepared, for a window of %d", n+1, lead, window)
		}
	}
}

func TestStreamsSurviveReorderingAndRandomWrites(t *testing.T) {
	var d Detector
	random := rand.New(rand.NewPCG(1, 2))
	starts := []int64{0, 1000, 2000}
	prepared := make([]int64, len(starts))
	for n := range int64(200) {
		for i, start := range starts {
			prepared[i] = max(prepared[i], d.Observe(mibAt(start+n^1), testWindow).End())
		}
		for range n / 10 {
			write := layout.Range{Off: 1<<40 + random.Int64N(1<<18)*4096, Len: 4096}
			if ahead := d.Observe(write, testWindow); ahead.Len > 0 {
				t.Fatalf("a random write prepares %v", ahead)
			}
		}
	}
	for i, start := range starts {
		if lead := prepared[i] - (start+200)*mib; lead < 4*mib {
			t.Errorf("stream %d: %d bytes are prepared", i, lead)
		}
	}
}

func TestWritesToPreparedRangesNeedNoReport(t *testing.T) {
	var d Detector
	var ahead layout.Range
	for next := int64(0); next < 100*mib; next = max(next+4096, ahead.End()) {
		ahead = d.Observe(layout.Range{Off: next, Len: 4096}, testWindow)
	}
	if ahead.Len != testWindow.Max {
		t.Errorf("the last window is %v", ahead)
	}
}

func TestRewritesAreNoStream(t *testing.T) {
	var d Detector
	for n := range int64(200) {
		if ahead := d.Observe(mibAt(n%4), testWindow); ahead.Len > 0 {
			t.Fatalf("write %d prepares %v", n, ahead)
		}
	}
}

func TestRandomWritesDoNotDragAWindow(t *testing.T) {
	var d Detector
	for n := range int64(100) {
		d.Observe(mibAt(n), testWindow)
	}
	random := rand.New(rand.NewPCG(1, 2))
	var prepared int64
	for _, n := range random.Perm(1000) {
		prepared += d.Observe(mibAt(108+int64(n)), testWindow).Len
	}
	if prepared > 2*testWindow.Max {
		t.Errorf("%d MiB were prepared", prepared/mib)
	}
}
