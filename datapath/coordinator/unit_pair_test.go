package coordinator_test

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/internal/seeds"
)

// denseRun is the least run of an image's own data beside which first writes fill pairs of units.
const denseRun = 8 * defaultUnit

func TestDenseWritesFillPairsOfUnits(t *testing.T) {
	t.Parallel()
	const size = 8 * mib
	v := scratch(t, filesystem.XFS)
	o, want := v.image(t, "a", size), make([]byte, size)
	write := func(n int, off int64) (filled int64) {
		p, before := pattern(n, byte(off/fsBlock)|1), v.layoutOf(t, o.call).Bytes(layout.Written)
		o.write(t, p, off)
		copy(want[off:], p)
		return v.layoutOf(t, o.call).Bytes(layout.Written) - before
	}
	write(3*mib+defaultUnit, 0)
	write(4*mib, 4*mib)
	frozen := bytes.Clone(want)
	v.takeSnapshot(t, "s", "a")
	write(denseRun-defaultUnit, 0)
	for _, c := range []struct {
		name      string
		unit      int64
		n         int
		off, want int64
	}{
		{"beside too little", defaultUnit, fsBlock, mib, defaultUnit},
		{"beside enough", defaultUnit, fsBlock, 2*mib + defaultUnit + fsBlock, 2 * defaultUnit},
		{"a sector", defaultUnit, 512, 2*mib + 2*defaultUnit + 512, 2 * defaultUnit},
		{"the other unit is written", defaultUnit, fsBlock, mib + defaultUnit, defaultUnit},
		{"the other unit is a hole", defaultUnit, fsBlock, 3 * mib, defaultUnit},
		{"a whole unit", defaultUnit, defaultUnit, 2*mib + 4*defaultUnit, defaultUnit},
		{"far away", defaultUnit, fsBlock, 4 * mib, defaultUnit},
		{"a smaller unit", 16 << 10, fsBlock, 2*mib + 6*defaultUnit, 16 << 10},
	} {
		v.withUnit(c.unit)
		if got := write(c.n, c.off); got != c.want {
			t.Errorf("%s: %d bytes are filled, want %d", c.name, got, c.want)
		}
	}
	if !bytes.Equal(o.read(t, 0, size), want) || !bytes.Equal(v.content(t, "s", "a", size), frozen) {
		t.Error("the image or its snapshot has another content")
	}
}

// The workers of TestNeighboursStay write beside a dense run, so pairs and single units meet in batches.
func TestNeighboursStayInPairs(t *testing.T) {
	t.Parallel()
	seed, v := seeds.One(t), scratch(t, filesystem.XFS)
	o := v.image(t, "a", neighbourSize+denseRun)
	r := &neighbourRun{l: v.attachLocal(t, "a")}
	for round := range uint64(12) {
		r.want = pattern(neighbourSize, byte(1+round))
		o.write(t, r.want, 0)
		v.takeSnapshot(t, fmt.Sprint("s", round), "a")
		// In odd rounds the first single unit makes it dense.
		o.write(t, pattern(denseRun-int(round%2)*defaultUnit, 9), neighbourSize)
		if round == 0 {
			before := v.layoutOf(t, o.call).Bytes(layout.Written)
			o.write(t, r.want[:fsBlock], 0)
			if filled := v.layoutOf(t, o.call).Bytes(layout.Written) - before; filled != 2*defaultUnit {
				t.Fatalf("%d bytes are filled, which is no pair", filled)
			}
		}
		var workers sync.WaitGroup
		for worker := range neighbourWorkers {
			workers.Go(func() {
				rng := rand.New(rand.NewPCG(seed, round<<8|uint64(worker)))
				for i := 0; i < 4 && !t.Failed(); i++ {
					if err := r.step(rng, worker); err != nil {
						t.Error(err)
					}
				}
			})
		}
		if workers.Wait(); !bytes.Equal(o.read(t, 0, neighbourSize), r.want) {
			t.Fatalf("round %d: the image has another content", round)
		}
	}
}
