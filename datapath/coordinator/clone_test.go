package coordinator_test

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
	"lunar/internal/seeds"
)

// whileCloning calls fn after the instant of each snapshot or clone, before any block is cloned.
func (v *volume) whileCloning(fn func()) {
	v.OnStep(func(step string) {
		if step == "cloning" {
			fn()
		}
	})
}

// fragmentedImage makes an image in which blocks of data and unwritten ones alternate.
func (v *volume) fragmentedImage(t testing.TB, path string, size int64) *attachedImage {
	t.Helper()
	o := v.image(t, path, size)
	o.firstWrites(t, size/8192, 8192, pattern(4096, 1))
	return o
}

// changeInEveryWay changes an image of more than 4 MiB whose first 3 MiB hold data.
func (l *localNode) changeInEveryWay(t testing.TB, size int64) {
	t.Helper()
	v := l.v
	for seed := range byte(2) { // the second write is an overwrite
		l.write(t, pattern(8192, 2+seed), 4096)
		l.write(t, pattern(512, 4+seed), 65536+512)
		l.write(t, pattern(4096, 6+seed), 3*mib+8192)
	}
	_, err := v.CompareAndWrite(ctx, l.call, l.read(t, mib, 512), pattern(512, 8), mib, false)
	err = errors.Join(err,
		v.Unmap(ctx, l.call, ranges(mib+65536+512, 32768)),
		v.Copy(ctx, l.call, 2*mib+8192, l.call, layout.Range{Off: 2 * mib, Len: 4096}),
		v.WriteBytes(ctx, l.call, pattern(9000, 9), size-50))
	if err != nil {
		t.Error(err)
	}
}

// TestChangesWhileCloning checks that I/O runs before a snapshot or clone has any block, and that
// none of it shows there.
func TestChangesWhileCloning(t *testing.T) {
	t.Parallel()
	const size = 4*mib + 100
	v := scratch(t, filesystem.XFS)
	prepare := func(path string) (*attachedImage, *localNode) {
		o := v.image(t, path, 4*mib)
		o.write(t, pattern(3*mib, 1), 0)
		if err := v.WriteBytes(ctx, o.call, pattern(100, 1), 4*mib); err != nil {
			t.Fatal(err)
		}
		return o, v.attachLocal(t, path)
	}
	model, local := prepare("model")
	before := model.read(t, 0, size)
	local.changeInEveryWay(t, size)

	a, localA := prepare("a")
	b, localB := prepare("b")
	atInstant := protocol.OnInstant(ctx, func() { localA.changeInEveryWay(t, size) })
	if _, err := v.Snapshot(atInstant, v.meta(), "s", []string{"a"}); err != nil {
		t.Fatal(err)
	}
	v.whileCloning(func() { localB.changeInEveryWay(t, size) })
	if err := v.Clone(ctx, v.meta(), "b", "c"); err != nil {
		t.Fatal(err)
	}
	for path, source := range map[string]*attachedImage{protocol.SnapshotPath("s", "a"): a, "c": b} {
		if o := v.attach(t, path); o.view.Size != size || !bytes.Equal(o.read(t, 0, size), before) {
			t.Errorf("CloneBeforeChange: %s is not the image at its instant", path)
		}
		if !bytes.Equal(source.read(t, 0, size), model.read(t, 0, size)) {
			t.Errorf("the source of %s lacks a change", path)
		}
	}
}

// TestNothingIsWritableWhileCloning runs the two tasks that take write permission from the file
// system's extents, while these still show the blocks as unshared.
func TestNothingIsWritableWhileCloning(t *testing.T) {
	t.Parallel()
	v := scratch(t, filesystem.XFS)
	remote := v.image(t, "a", mib)
	remote.write(t, pattern(mib, 1), 0)
	local := v.attachLocal(t, "a")
	v.whileCloning(func() {
		v.Settle()
		if err := v.GrantByExtents(remote.call); err != nil {
			t.Error(err)
		}
	})
	v.takeSnapshot(t, "s", "a")
	for _, l := range []*layout.Layout{remote.layout(), local.layout()} {
		if l.Bytes(layout.Written) > 0 {
			t.Errorf("ExclusiveWrite: granted %v", l.Extents())
		}
	}
}

// TestSnapshotOfFragmentedImage has more extents than one step of a clone, of a grant or of the
// check after a deletion takes. Writers race with the clone.
func TestSnapshotOfFragmentedImage(t *testing.T) {
	t.Parallel()
	const size = 20 * mib
	v := scratch(t, filesystem.XFS)
	remote := v.fragmentedImage(t, "a", size)
	local, before := v.attachLocal(t, "a"), remote.read(t, 0, size)
	var stop atomic.Bool
	var writers sync.WaitGroup
	seed := seeds.One(t)
	write := func(rng *rand.Rand) {
		for n := 0; n < 200 && !stop.Load(); n++ {
			if err := local.do(aligned(pattern(4096, 2)), rng.Int64N(size/4096)*4096, true); err != nil {
				t.Error(err)
			}
		}
	}
	v.whileCloning(func() {
		for w := range uint64(4) {
			writers.Go(func() { write(rand.New(rand.NewPCG(seed, w))) })
		}
	})
	_, err := v.Snapshot(ctx, v.meta(), "s", []string{"a"})
	stop.Store(true)
	if writers.Wait(); err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(v.content(t, "s", "a", size), before) {
		t.Error("CloneBeforeChange: the snapshot is not the image at its instant")
	}
	granted, now := remote.grantedAll(t), remote.read(t, 0, size)
	for e := range granted.All() {
		got := make([]byte, e.Len)
		if !e.State.Zero() {
			got = alignedRead(t, v.dev, granted, e.FileOff, e.Len)
		}
		if !bytes.Equal(got, now[e.FileOff:e.End()]) {
			t.Fatalf("the granted extent %v does not hold the image's data", e)
		}
	}
	if err := v.DeleteSnapshot(ctx, v.meta(), "s", ""); err != nil {
		t.Fatal(err)
	}
	eventually.True(t, "local overwrites", func() bool { return local.layout().Bytes(layout.Shared) == 0 })
	back := make(chan struct{}, 1)
	k := v.Carrier(remote.call, protocol.AnyLane, func([]*protocol.Transfer) { back <- struct{}{} })
	eventually.True(t, "direct writes of another node", func() bool {
		if len(k.Start([]*protocol.Transfer{writeTransfer(pattern(4096, 3), 0)})) == 0 {
			<-back
		}
		return remote.layout().Bytes(layout.Shared) == 0
	})
}

// TestFailedCloneFailsNoWrite lets the volume run full during a snapshot.
func TestFailedCloneFailsNoWrite(t *testing.T) {
	t.Parallel()
	v := scratch(t, filesystem.XFS)
	v.image(t, "a", mib).write(t, pattern(mib, 1), 0)
	local := v.attachLocal(t, "a")
	v.whileCloning(func() {
		v.exhaust(t)
		local.write(t, pattern(4096, 2), 0)
	})
	if _, err := v.Snapshot(ctx, v.meta(), "s", []string{"a"}); !errors.Is(err, filesystem.ErrNoSpace) || v.snapshots(t) != nil {
		t.Fatal(err, v.snapshots(t))
	}
	if !bytes.Equal(local.read(t, 0, 4096), pattern(4096, 2)) {
		t.Error("the write is lost")
	}
	eventually.True(t, "overwrites", func() bool { return local.layout().Bytes(layout.Written) == mib })
}

// The caller of a revert may have given up, and its user gone on with the image.
func TestRevertSparesWritesMadeMeanwhile(t *testing.T) {
	t.Parallel()
	v := scratch(t, filesystem.XFS)
	must(t, v.Create(ctx, v.meta(), "a", protocol.CreateOptions{Size: mib}))
	v.takeSnapshot(t, "s", "a")
	v.whileCloning(sync.OnceFunc(func() {
		o := v.attach(t, "a")
		o.write(t, pattern(4096, 1), 0)
		must(t, v.Detach(ctx, o.call, o.id))
	}))
	if err := v.Revert(ctx, v.meta(), "s", "a"); !errors.Is(err, filesystem.ErrInUse) {
		t.Error(err)
	}
	o := v.attach(t, "a")
	if !bytes.Equal(o.read(t, 0, 4096), pattern(4096, 1)) {
		t.Error("the write is lost")
	}
	must(t, v.Detach(ctx, o.call, o.id), v.Revert(ctx, v.meta(), "s", "a"))
}
