package coordinator_test

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"lunar/datapath/coordinator"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// BenchmarkAllocationUnits compares units on an image of 1 GiB. It makes random writes of 4 KiB, 32 at once,
// into holes, and then after each of four snapshots. Run it with -benchtime 1x.
func BenchmarkAllocationUnits(b *testing.B) {
	const size, writes = 1 << 30, 20000
	for _, unit := range []int64{4 << 10, 16 << 10, 64 << 10, 256 << 10} {
		b.Run(fmt.Sprintf("%dKiB", unit>>10), func(b *testing.B) {
			options := coordinator.Options{Epoch: 1, SharedKernel: true} // so nothing is granted
			v := mountWith(b, format(b, filesystem.XFS, 8<<30, loopdev.Options{}), options).withUnit(unit)
			rng := rand.New(rand.NewPCG(1, 1))
			thin := v.image(b, "thin", size)
			b.ReportMetric(thin.randomWrites(b, rng, writes/10), "first-into-holes/s")
			b.ReportMetric(thin.randomWrites(b, rng, writes), "next-into-holes/s")
			o := v.image(b, "a", size)
			for off, p := int64(0), pattern(mib, 1); off < size; off += mib {
				o.write(b, p, off)
			}
			before, _ := v.Space(ctx)
			for round := range 4 {
				v.takeSnapshot(b, fmt.Sprint("s", round), "a")
				b.ReportMetric(o.randomWrites(b, rng, writes/10), "first-writes/s")
				b.ReportMetric(o.randomWrites(b, rng, writes-writes/10), "next-writes/s")
			}
			after, _ := v.Space(ctx)
			b.ReportMetric(float64((before.Free-after.Free)/4/mib), "MiB/snapshot")
			b.ReportMetric(float64(v.Extents(o.call)), "extents")
		})
	}
}

// randomWrites writes n blocks through a Carrier, 32 at once, and returns how many that were a second.
func (o *attachedImage) randomWrites(b *testing.B, rng *rand.Rand, n int) float64 {
	const depth = 32
	idle, blocks := make(chan *protocol.Transfer, depth), o.layout().Size()/fsBlock
	k := o.v.Carrier(o.call, protocol.AnyLane, func(all []*protocol.Transfer) {
		for _, t := range all {
			idle <- t
		}
	})
	for range depth {
		idle <- &protocol.Transfer{Buf: aligned(pattern(fsBlock, 2)), Write: true, Done: true}
	}
	began := time.Now()
	for i := range n + depth {
		t := <-idle
		if !t.Done {
			o.write(b, t.Buf, t.Off)
		}
		if t.Off, t.Done = rng.Int64N(blocks)*fsBlock, false; i < n && len(k.Start([]*protocol.Transfer{t})) > 0 {
			idle <- t
		}
	}
	return float64(n) / time.Since(began).Seconds()
}
