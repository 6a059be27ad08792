package coordinator_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator"
	"lunar/datapath/protocol"
)

func protectThick(o *coordinator.Options) { o.ProtectThick = true }

// keepFilling lets a thin image take all the space that it gets, from the offset next on, until stop is called. It returns
// once the volume is full.
func (v *chainVolume) keepFilling(t *testing.T, next *atomic.Int64) (stop func()) {
	thin, full := v.attach(t, "thin"), make(chan struct{})
	isFull := sync.OnceFunc(func() { close(full) })
	var stopped atomic.Bool
	var writer sync.WaitGroup
	writer.Go(func() {
		defer isFull()
		for data := aligned(pattern(mib, 9)); !stopped.Load(); {
			switch err := v.Write(ctx, thin.call, data, next.Load(), false); {
			case err == nil:
				next.Add(mib)
			case errors.Is(err, coordinator.ErrNoSpace):
				isFull()
			default:
				t.Error(err)
				return
			}
		}
	})
	<-full
	return func() {
		stopped.Store(true)
		writer.Wait()
	}
}

// Each term overwrites all that the earlier terms have overwritten, and more, while a neighbour competes for the space.
func TestReserveServesOnlyItsThickImage(t *testing.T) {
	const size = 72 * mib
	for name, reflink := range map[string]bool{"reflink": true, "copy-before-write": false} {
		t.Run(name, func(t *testing.T) {
			v := newChainVolume(t)
			v.reflink.Store(reflink)
			v.nextTerm(t, protectThick)
			old := pattern(size, 1)
			a, want := v.filledImage(t, old), slices.Clone(old)
			mark := protocol.AttributeChange{Name: protocol.ThickAttribute, Value: []byte("1")}
			must(t, v.ChangeAttribute(ctx, v.meta(), "a", mark))
			v.takeSnapshot(t, "older", "a")
			a.writeBoth(t, want, pattern(8*mib, 2), 0)
			v.takeSnapshot(t, "newer", "a")
			newer := slices.Clone(want)
			a.writeBoth(t, want, pattern(8*mib, 7), 0)
			v.takeSnapshot(t, "backup-00000000", "a")
			space, err := v.Space(ctx)
			must(t, err)
			large := protocol.CreateOptions{Size: (space.Free - 32*mib) &^ (mib - 1), Thick: true}
			must(t, v.Create(ctx, v.meta(), "large", large))
			must(t, v.Create(ctx, v.meta(), "thin", protocol.CreateOptions{Size: 400 * mib}))

			var filled atomic.Int64
			for term := range int64(3) {
				v.OnShortage(protocol.BackupSnapshots, func(context.Context, protocol.Snapshot) bool { return true })
				stop := v.keepFilling(t, &filled)
				a = v.attach(t, "a")
				for off := int64(0); off < (term+1)*size/3 && err == nil; off += mib {
					copy(want[off:], pattern(mib, byte(3+term)))
					err = v.Write(ctx, a.call, want[off:][:mib], off, false)
				}
				stop()
				must(t, err)
				v.nextTerm(t, protectThick)
			}
			if all, err := v.SnapshotEntries(ctx); err != nil || len(all) != 2 {
				t.Errorf("the backup's snapshot was not given up: %+v, %v", all, err)
			}
			wantBytes(t, "the image", v.readWhole(t, "a"), want)
			v.wantSnapshot(t, "newer", newer)
			v.dropSnapshot(t, "newer")
			v.wantSnapshot(t, "older", old)
		})
	}
}

func TestShortageSparesAnUnverifiedSnapshot(t *testing.T) {
	const size, name = 64 * mib, "backup-00000000"
	v := newChainVolume(t)
	v.filledImage(t, pattern(size, 1))
	mark := protocol.AttributeChange{Name: protocol.ThickAttribute, Value: []byte("1")}
	must(t, v.ChangeAttribute(ctx, v.meta(), "a", mark))
	v.takeSnapshot(t, name, "a")
	v.inRoot(t, func(root string) error { return unix.Setxattr(root, ownerAttribute, []byte("c 1"), 0) })
	v.nextTerm(t, protectThick)
	v.OnShortage(protocol.BackupSnapshots, func(context.Context, protocol.Snapshot) bool { return true })
	v.takeSnapshot(t, "backup-00000001", "a")
	space, err := v.Space(ctx)
	must(t, err)
	large := protocol.CreateOptions{Size: (space.Free - 24*mib) &^ (mib - 1), Thick: true}
	must(t, v.Create(ctx, v.meta(), "large", large))
	a := v.attach(t, "a")
	for off := int64(0); off < size && err == nil; off += mib {
		err = v.Write(ctx, a.call, aligned(pattern(mib, 2)), off, false)
	}
	if all, listErr := v.SnapshotEntries(ctx); listErr != nil || len(all) != 1 || !all[0].Unverified {
		t.Errorf("only the good snapshot should be given up: %+v, %v; the writes: %v", all, listErr, err)
	}
}
