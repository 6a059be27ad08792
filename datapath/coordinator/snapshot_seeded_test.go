package coordinator_test

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"lunar/datapath/coordinator"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/seeds"
)

// unfinishedRun changes one image in every way among unfinished snapshots and power cuts.
type unfinishedRun struct {
	t         *testing.T
	rng       *rand.Rand
	v         *volume
	local     *localNode
	image     []byte
	snapshots map[string][]byte
	taken     int
}

// TestUnfinishedSnapshotsAtRandom checks TargetTells on a real XFS.
func TestUnfinishedSnapshotsAtRandom(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds.List(t, 2) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			r := &unfinishedRun{t: t, rng: rand.New(rand.NewPCG(seed, 0)), v: earlyVolume(t),
				image: make([]byte, 8*mib), snapshots: map[string][]byte{}}
			must(t, r.v.Create(ctx, r.v.meta(), "a", protocol.CreateOptions{Size: 8 * mib}))
			r.local = r.v.attachLocal(t, "a")
			for range 250 {
				r.step()
			}
			must(t, r.v.AwaitSnapshots(ctx))
			for name := range r.snapshots {
				r.check(name)
			}
		})
	}
}

func (r *unfinishedRun) step() {
	names := slices.Sorted(maps.Keys(r.snapshots))
	switch pick := r.rng.IntN(100); {
	case pick < 70:
		r.change()
	case pick < 80 || len(names) == 0:
		r.taken++
		name := fmt.Sprint("s", r.taken)
		r.v.takeSnapshot(r.t, name, "a")
		r.snapshots[name] = slices.Clone(r.image)
	case pick < 88:
		must(r.t, r.v.AdvanceSnapshots(1+r.rng.IntN(4)))
	case pick < 95:
		name := names[r.rng.IntN(len(names))]
		r.check(name)
		must(r.t, r.v.DeleteSnapshot(ctx, r.v.meta(), name, ""))
		delete(r.snapshots, name)
	default:
		must(r.t, r.v.Flush(ctx, r.local.call))
		r.v = r.v.cutPower(r.t, coordinator.Options{}.FinishingOnDemand())
		r.local = r.v.attachLocal(r.t, "a")
		if !bytes.Equal(r.v.readWhole(r.t, "a"), r.image) {
			r.t.Fatal("the image lacks a change")
		}
	}
}

// pick returns a short range of the image, aligned to unit.
func (r *unfinishedRun) pick(unit int64) layout.Range {
	n := (1 + r.rng.Int64N(24)) * unit
	return layout.Range{Off: r.rng.Int64N((int64(len(r.image))-n)/unit) * unit, Len: n}
}

func (r *unfinishedRun) change() {
	v, call := r.v, r.local.call
	at := r.pick([]int64{512, 4096}[r.rng.IntN(2)])
	data := pattern(int(at.Len), byte(r.rng.Uint32()))
	switch r.rng.IntN(8) {
	case 0:
		at = r.pick(32768)
		data = make([]byte, at.Len)
		must(r.t, v.Unmap(ctx, call, []layout.Range{at}))
	case 1:
		from := r.pick(4096)
		if at = (layout.Range{Off: r.rng.Int64N(7*mib/4096) * 4096, Len: from.Len}); at.Overlaps(from) {
			return
		}
		data = slices.Clone(r.image[from.Off:from.End()])
		must(r.t, v.Copy(ctx, call, at.Off, call, from))
	case 2:
		at.Off = int64(len(r.image)) + r.rng.Int64N(10000) - 5000
		r.image = append(r.image, make([]byte, max(0, at.End()-int64(len(r.image))))...)
		must(r.t, v.WriteBytes(ctx, call, data, at.Off))
	case 3:
		_, err := v.CompareAndWrite(ctx, call, r.image[at.Off:at.End()], data, at.Off, false)
		must(r.t, err)
	default:
		r.local.write(r.t, data, at.Off)
	}
	copy(r.image[at.Off:], data)
}

func (r *unfinishedRun) check(name string) {
	if !bytes.Equal(r.v.readWhole(r.t, protocol.SnapshotPath(name, "a")), r.snapshots[name]) {
		r.t.Fatalf("snapshot %s is not the image at its instant", name)
	}
}
