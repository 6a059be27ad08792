package sequential

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"lunar/datapath/layout"
	"lunar/internal/seeds"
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
			if ahead.Off != written || written <= prepared {
				t.Fatalf("after %d MiB: %v follows a window up to %d", n+1, ahead, prepared)
			}
			prepared = ahead.End()
		}
		window := min(written/8, 8*mib) / mib * mib
		if lead := prepared - written; lead > window || window > 0 && lead < 0 ||
			ahead.Len > 0 && ahead.Len < window/2 {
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
			prepared[i] += d.Observe(mibAt(start+n^1), testWindow).Len
		}
		for range n / 10 {
			write := layout.Range{Off: 1<<40 + random.Int64N(1<<18)*4096, Len: 4096}
			if ahead := d.Observe(write, testWindow); ahead.Len > 0 {
				t.Fatalf("a random write prepares %v", ahead)
			}
		}
	}
	for i, bytes := range prepared {
		if bytes < 120*mib {
			t.Errorf("stream %d: %d bytes were prepared", i, bytes)
		}
	}
}

func TestWritesToPreparedRangesNeedNoReport(t *testing.T) {
	var d Detector
	var ahead layout.Range
	for next := int64(0); next < 100*mib; next = max(next+4096, ahead.End()) {
		ahead = d.Observe(layout.Range{Off: next, Len: 4096}, testWindow)
	}
	if ahead.Len < testWindow.Max/2 {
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

const (
	unit         = 64 << 10
	patternUnits = 1 << 13
)

// ascending returns the units for which writes returns true.
func ascending(writes func(n int) bool) (units []int) {
	for n := range patternUnits {
		if writes(n) {
			units = append(units, n)
		}
	}
	return units
}

// reordered shuffles each depth units among themselves.
func reordered(random *rand.Rand, units []int, depth int) []int {
	units = slices.Clone(units)
	for queue := range slices.Chunk(units, depth) {
		random.Shuffle(len(queue), func(i, j int) { queue[i], queue[j] = queue[j], queue[i] })
	}
	return units
}

// replay writes units as the coordinator sees them: a unit is saved lag writes after it was written or prepared, and
// writes to it are reported until then. It returns how many units were prepared, and how many of those never written.
func replay(seed uint64, units []int, lag int) (prepared, unwritten int) {
	d := Detector{jitter: *rand.NewPCG(seed, 0)}
	window := Window{Divisor: 16, Min: 2 * unit, Max: 8 * mib}
	savedAt := slices.Repeat([]int{math.MaxInt}, 2*patternUnits)
	isPrepared := make([]bool, len(savedAt))
	for now, n := range units {
		if now > savedAt[n] {
			continue
		}
		savedAt[n] = min(savedAt[n], now+lag)
		ahead := d.Observe(layout.Range{Off: int64(n) * unit, Len: unit}, window)
		for k := ahead.Off / unit; k < ahead.End()/unit; k++ {
			if savedAt[k] == math.MaxInt {
				savedAt[k] = now + lag
				isPrepared[k] = true
				prepared++
			}
		}
	}
	unwritten = prepared
	for _, n := range units {
		if isPrepared[n] {
			isPrepared[n] = false
			unwritten--
		}
	}
	return prepared, unwritten
}

// gappedPatterns returns ascending patterns by name.
func gappedPatterns(random *rand.Rand) map[string][]int {
	percent := 5 + random.IntN(95)
	run, gap := 1+random.IntN(1<<random.IntN(10)), 1+random.IntN(1<<random.IntN(8))
	gapless := 32 + random.IntN(32<<random.IntN(8))
	draws := random.Perm(patternUnits)
	patterns := map[string][]int{}
	for name, writes := range map[string]func(n int) bool{
		"2 of 3":      func(n int) bool { return n%3 < 2 },
		"1 of 3":      func(n int) bool { return n%3 == 0 },
		"70 %":        func(n int) bool { return draws[n]%100 < 70 },
		"random gaps": func(n int) bool { return draws[n]%100 < percent },
		"strides":     func(n int) bool { return n%(run+gap) < run },
	} {
		patterns[name] = ascending(writes)
		patterns["gapless, then "+name] = ascending(func(n int) bool { return n < gapless || writes(n) })
		patterns["gapless and "+name+" in turn"] = ascending(func(n int) bool { return n/gapless%2 == 0 || writes(n) })
	}
	return patterns
}

// The manual states this bound. It is statistical, so the seeds are fixed.
func TestAtMostAnEighthIsPreparedInVain(t *testing.T) {
	for _, seed := range seeds.Fixed(8) {
		random := rand.New(rand.NewPCG(seed, 1))
		depth, slow := 2+random.IntN(15), 1+random.IntN(256)
		for name, units := range gappedPatterns(random) {
			random := rand.New(rand.NewPCG(seed, 2)) // the order of the map must not matter
			for order, writes := range map[string][]int{
				"ascending": units,
				"twice":     slices.Sorted(slices.Values(slices.Concat(units, units))),
				"reordered": reordered(random, units, depth),
				"random":    reordered(random, units, len(units)),
			} {
				for _, lag := range []int{0, slow} {
					if _, unwritten := replay(seed, writes, lag); unwritten > len(units)/8 {
						t.Errorf("seed %d, %s, %s, lag %d: %d units were written, and %d prepared in vain",
							seed, name, order, lag, len(units), unwritten)
					}
				}
			}
		}
	}
}

func TestGaplessStreamsAreMostlyPrepared(t *testing.T) {
	for _, seed := range seeds.List(t, 10) {
		random := rand.New(rand.NewPCG(seed, 1))
		length := 4096 + random.IntN(4096)
		units := ascending(func(n int) bool { return n < length })
		for _, depth := range []int{1, 2, 4, 8} {
			for _, lag := range []int{0, 8, 128} {
				prepared, unwritten := replay(seed, reordered(random, units, depth), lag)
				if prepared < length*3/4 || unwritten > min(length/16, 8*mib/unit) {
					t.Errorf("seed %d, depth %d, lag %d: %d units were written, %d prepared, and %d of those in vain",
						seed, depth, lag, length, prepared, unwritten)
				}
			}
		}
	}
}

// The stream is long enough for the largest window. One of the strides matches that window and its sample.
func TestNoStrideHitsEverySample(t *testing.T) {
	const gapless = 2560
	for stride := 2; stride <= 48; stride++ {
		for phase := range 2 {
			units := ascending(func(n int) bool { return n < gapless || (n%stride < stride/2) == (phase == 0) })
			if _, unwritten := replay(1, units, 0); unwritten > len(units)/8 {
				t.Errorf("stride %d, phase %d: %d units were written, and %d prepared in vain",
					stride, phase, len(units), unwritten)
			}
		}
	}
}
