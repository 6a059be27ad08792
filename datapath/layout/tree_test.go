package layout

import (
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"

	"lunar/internal/seeds"
)

// TestDeepTreeAgainstNaiveModel changes layouts of three levels, by ranges that span from one extent to whole subtrees.
func TestDeepTreeAgainstNaiveModel(t *testing.T) {
	const size = 30_000
	for _, seed := range seeds.List(t, 4) {
		rng := rand.New(rand.NewPCG(seed, 3))
		l, _ := New(0, nil)
		m, tallest := naive{}, 0
		for i := range 80 {
			before, model := l, slices.Clone(m)
			var err error
			r := randomRange(rng, l.Size())
			r.Len >>= rng.IntN(3) * 4
			switch dice := rng.IntN(10); {
			case i == 0 || dice == 0:
				to := size - rng.Int64N(size)*int64(i%2)
				l, err = l.Resize(to)
				m = m.resize(to)
			case i > 1 && dice == 1:
				l, m = l.Share(), m.share()
			case i > 1 && dice == 2:
				l = l.Withhold(r)
				m.set(Extent{FileOff: r.Off, Len: r.Len})
			case i > 1 && dice == 3: // one long run, which Share merges across subtrees
				var run []Extent
				for off := r.Off; off < r.End(); off++ {
					run = append(run, Extent{FileOff: off, DevOff: off, Len: 1, State: Shared + State(rng.IntN(2))})
					m.set(run[len(run)-1])
				}
				l, err = l.Replace(r, run)
			default:
				if i == 1 {
					r = Range{0, l.Size()}
				}
				skip := 1 + rng.IntN(2)*rng.IntN(200)*min(1, i-1)
				run := slices.DeleteFunc(randomRun(rng, r), func(e Extent) bool {
					return rng.IntN(skip) > 0 || e.End() > l.Size()
				})
				for _, e := range run {
					m.set(e)
				}
				l, err = l.Overlay(run)
			}
			if err != nil {
				t.Fatalf("LUNAR_SEED=%d: %v", seed, err)
			}
			check(t, l, m)
			check(t, before, model)
			if got, want := l.LenIn(r), len(slices.Collect(l.In(r))); got != want {
				t.Fatalf("LUNAR_SEED=%d: %d extents in %v, want %d", seed, got, r, want)
			}
			height, _ := checkNode(t, l.root)
			tallest = max(tallest, height)
		}
		if tallest < 2 {
			t.Errorf("LUNAR_SEED=%d: the tree had only %d levels", seed, tallest+1)
		}
	}
}

// allocatedBy returns the bytes that fn allocates.
func allocatedBy(fn func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	fn()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

func TestUpdatesDoNotGrowWithTheLayout(t *testing.T) {
	for name, update := range map[string]func(l *Layout){
		"Withhold": func(l *Layout) { l.Withhold(Range{l.Size() / 2, 1 << 20}) },
		"Overlay":  func(l *Layout) { _, _ = l.Overlay([]Extent{{FileOff: l.Size() / 2, Len: 512, State: Hole}}) },
		"Resize":   func(l *Layout) { _, _ = l.Resize(l.Size() + 4096) },
		"Share":    func(l *Layout) { l.Share() },
	} {
		l := fragmented(t, 500_000)
		if n := allocatedBy(func() { update(l) }); n > 32<<10 {
			t.Errorf("%s allocates %d bytes for a layout of %d", name, n, l.Memory())
		}
	}
}

// Memory must also be right when most of a layout has been dropped.
func TestMemoryIsTheLiveHeap(t *testing.T) {
	live := func() int64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	before := live()
	l := fragmented(t, 400_000)
	for range 2 {
		if heap := live() - before; l.Memory() < heap*9/10 || l.Memory() > heap*11/10 {
			t.Errorf("%d extents take %d bytes, and report %d", l.Len(), heap, l.Memory())
		}
		for off := int64(0); off < l.Size(); off += 4 << 20 {
			l = l.Withhold(Range{off, 3 << 20})
		}
	}
}
