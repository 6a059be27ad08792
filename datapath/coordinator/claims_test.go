package coordinator_test

import (
	"bytes"
	"sync/atomic"
	"testing"

	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
)

const twinSize = 2 * defaultUnit

// twinImages returns a volume whose closed image a and open image b share all their blocks.
func twinImages(t *testing.T) (*volume, *attachedImage) {
	v := scratch(t, filesystem.XFS)
	b := v.image(t, "b", twinSize)
	b.write(t, pattern(twinSize, 1), 0)
	if err := v.Clone(ctx, v.meta(), "b", "a"); err != nil {
		t.Fatal(err)
	}
	return v, b
}

// afterPowerCut mounts a volume again that has been shut down, and returns what an image holds.
func (v *volume) afterPowerCut(t *testing.T, path string) []byte {
	_ = v.Handover(ctx) // it complains of the shutdown
	o := mountAt(t, v.dev, 2).attach(t, path)
	return o.read(t, 0, int(o.layout().Size()))
}

// One image gives a block up, its other owner writes it, and the power is cut before either commits.
// Some kernels force the log for that write themselves, so the test also looks for the coordinator's commit.
func TestBlockGivenUpIsNotOverwrittenBeforeTheCommit(t *testing.T) {
	t.Parallel()
	const at = defaultUnit + fsBlock // what b writes
	write := func(unit, off int64, n int) func(*testing.T, *volume) {
		return func(t *testing.T, v *volume) {
			_ = v.withUnit(unit).Write(ctx, v.attach(t, "a").call, pattern(twinSize, 1)[off:][:n], off, false)
		}
	}
	for name, giver := range map[string]struct {
		step string
		run  func(*testing.T, *volume)
	}{
		"fill":     {"batch written", write(defaultUnit, defaultUnit, fsBlock)},
		"write":    {"batch written", write(fsBlock, at, fsBlock)},
		"buffered": {"batch written", write(fsBlock, at, 512)},
		"unmap": {"change done", func(t *testing.T, v *volume) {
			_ = v.Unmap(ctx, v.attach(t, "a").call, ranges(defaultUnit, defaultUnit))
		}},
		"copy": {"change done", func(t *testing.T, v *volume) {
			a := v.attach(t, "a")
			_ = v.Copy(ctx, a.call, defaultUnit, a.call, layout.Range{Len: defaultUnit})
		}},
		"shrink": {"resized", func(_ *testing.T, v *volume) { _ = v.Resize(ctx, v.meta(), "a", defaultUnit, true) }},
	} {
		t.Run(name, func(t *testing.T) {
			v, b := twinImages(t)
			var reached, committed, cut atomic.Bool
			block, met, written := pattern(fsBlock, 2), make(chan struct{}, 1), make(chan struct{})
			v.OnStep(func(step string) {
				switch {
				case step == giver.step && !reached.Swap(true):
					go func() { _ = v.Write(ctx, b.call, block, at, false); close(written) }()
					select {
					case <-met:
					case <-written:
					}
				case step == "claim met" && giver.step == "resized": // that claim lasts beyond its step
					met <- struct{}{}
				case step == "claims committed":
					committed.Store(true)
				case step == "batch written" && reached.Load() && !cut.Swap(true):
					_ = v.Shutdown()
				}
			})
			if giver.run(t, v); !reached.Load() {
				t.Fatal("nothing was given up")
			}
			if <-written; !committed.Load() {
				t.Error("CommitBeforeReuse: b was written without a commit")
			}
			if a := v.afterPowerCut(t, "a"); len(a) > at && bytes.Equal(a[at:][:fsBlock], block) {
				t.Error("CommitBeforeReuse: a holds what was written to b")
			}
		})
	}
}

// Two writes of one batch go to the only two owners of a block.
func TestWritesToOneSharedBlockAreMadeApart(t *testing.T) {
	t.Parallel()
	v := mountAt(t, format(t, filesystem.XFS, 400*mib, loopdev.Options{}), 1)
	o, old := v.image(t, "a", mib), pattern(defaultUnit, 1)
	o.write(t, old, 0)
	if err := v.Copy(ctx, o.call, defaultUnit, o.call, layout.Range{Len: defaultUnit}); err != nil {
		t.Fatal(err)
	}
	back := make(chan struct{}, 2)
	k := v.Carrier(o.call, protocol.AnyLane, func(all []*protocol.Transfer) {
		for range all {
			back <- struct{}{}
		}
	})
	var reads atomic.Int32
	v.OnStep(func(step string) {
		if step == "units read" && reads.Add(1) == 1 {
			refused := k.Start([]*protocol.Transfer{
				writeTransfer(pattern(fsBlock, 2), 0), writeTransfer(pattern(fsBlock, 3), defaultUnit+fsBlock),
			})
			if len(refused) > 0 {
				t.Errorf("the carrier has refused %d writes", len(refused))
			}
		}
	})
	o.write(t, pattern(fsBlock, 4), mib/2)
	eventually.True(t, "both writes", func() bool { return len(back) == 2 })
	if n := reads.Load(); n != 3 {
		t.Errorf("CommitBeforeReuse: units were read %d times, so the writes were submitted together", n)
	}
	want := bytes.Repeat(old, 2)
	copy(want, pattern(fsBlock, 2))
	copy(want[defaultUnit+fsBlock:], pattern(fsBlock, 3))
	if !bytes.Equal(o.read(t, 0, len(want)), want) {
		t.Error("the image is not what was written")
	}
}

func TestDeletedImageKeepsItsBlocksUntilTheCommit(t *testing.T) {
	t.Parallel()
	v, b := twinImages(t)
	shared := false
	v.OnStep(func(step string) {
		if step == "unlinked" {
			shared = v.AwaitDeletions() == nil && v.SharesBlocks(b.call)
		}
	})
	if err := v.Delete(ctx, v.meta(), "a"); err != nil || !shared {
		t.Errorf("CommitBeforeReuse: shared before the commit: %v, error: %v", shared, err)
	}
}
