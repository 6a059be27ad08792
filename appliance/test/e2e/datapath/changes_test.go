package datapath

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
	"lunar/internal/seeds"
)

// TestChangesUnderIO grows, clones and snapshots an image while workers write, unmap and flush it,
// and other images allocate and free blocks. Deleting or reverting it must fail during that time.
// Each snapshot must hold all that was acknowledged before it and nothing begun after it, and the
// image must revert to each.
func TestChangesUnderIO(t *testing.T) {
	const rounds = 6
	loop := scratchDevice(t, filesystem.XFS, 500*mib)
	n := start(t, loop.Path, 1)
	im, s := n.create("a", sectorCount*sectorSize), newSectorModel()
	stop, ended := make(chan struct{}), make(chan error, 1)
	seed := seeds.One(t)
	go func() {
		done, errs := s.work(im, seed, stop)
		t.Logf("%d changes under the others", done)
		ended <- errors.Join(errs...)
	}()
	var lower, upper [rounds][]uint32 // that a snapshot may have
	for i := range rounds {
		time.Sleep(30 * time.Millisecond)
		name, beside := fmt.Sprint("s", i), fmt.Sprint("beside", i)
		lower[i] = copyVersions(s.acked)
		_, err := n.vol.Snapshot(ctx, name, []string{"a"})
		upper[i] = copyVersions(s.begun)
		if err := errors.Join(err, n.vol.Resize(ctx, "a", im.Size()+3*mib+512, false), n.vol.Clone(ctx, "a", beside)); err != nil {
			t.Fatal(err)
		}
		other := n.open(beside)
		write(t, other, pattern(4*mib, byte(i)), 0)
		if err := errors.Join(other.Close(ctx), n.vol.Delete(ctx, beside)); err != nil {
			t.Fatal(err)
		}
		if err := n.vol.Delete(ctx, "a"); !errors.Is(err, coordinator.ErrInUse) {
			t.Errorf("deleted under I/O: %v", err)
		}
		if err := n.vol.Revert(ctx, name, "a"); !errors.Is(err, coordinator.ErrInUse) {
			t.Errorf("reverted under I/O: %v", err)
		}
		if i == rounds/2 {
			if err := n.vol.DeleteSnapshot(ctx, "s0", ""); err != nil {
				t.Error(err)
			}
		}
	}
	close(stop)
	if err := errors.Join(<-ended, im.Sync()); err != nil || s.refused.Load() > 0 {
		t.Fatal(err, s.refused.Load())
	}
	s.check(t, im)
	for i := 1; i < rounds; i++ {
		if err := errors.Join(im.Close(ctx), n.vol.Revert(ctx, fmt.Sprint("s", i), "a")); err != nil {
			t.Fatal(err)
		}
		im = n.open("a")
		s.acked, s.begun = lower[i], upper[i]
		s.check(t, im)
		if _, errs := s.work(im, uint64(i), closedAfter(20*time.Millisecond)); errors.Join(errs...) != nil {
			t.Fatal(errs)
		}
		s.check(t, im)
	}
	if err := im.Close(ctx); err != nil {
		t.Fatal(err)
	}
	n.stop()
	checkFileSystem(t, loop.Path, filesystem.XFS)
}

// TestFullVolumeUnderIO changes an image that is half shared with a clone, on a full volume.
// Unshared blocks stay writable, a refused write leaves the old or the new data, and all writes
// succeed once there is space again.
func TestFullVolumeUnderIO(t *testing.T) {
	loop := scratchDevice(t, filesystem.XFS, 400*mib)
	n := start(t, loop.Path, 1)
	im, s := n.create("a", sectorCount*sectorSize), newSectorModel()
	some := func(seed uint64) {
		t.Helper()
		if _, errs := s.work(im, seed, closedAfter(100*time.Millisecond)); errors.Join(errs...) != nil {
			t.Fatal(errs)
		}
		s.check(t, im)
	}
	some(1)
	cloned := copyVersions(s.acked)
	if err := n.vol.Clone(ctx, "a", "clone"); err != nil {
		t.Fatal(err)
	}
	rest := n.create("rest", 1<<30)
	fillVolume(t, rest)
	some(2)
	if s.refused.Load() == 0 {
		t.Error("nothing was refused")
	}
	if err := errors.Join(rest.Close(ctx), n.vol.Delete(ctx, "rest")); err != nil {
		t.Fatal(err)
	}
	s.refused.Store(0)
	some(3)
	if refused := s.refused.Load(); refused > 0 {
		t.Errorf("%d changes were refused on a volume with room", refused)
	}
	clone := n.open("clone")
	versions(t, clone, cloned, cloned)
	if err := errors.Join(clone.Close(ctx), im.Close(ctx)); err != nil {
		t.Fatal(err)
	}
	n.stop()
	checkFileSystem(t, loop.Path, filesystem.XFS)
}

func closedAfter(d time.Duration) chan struct{} {
	c := make(chan struct{})
	time.AfterFunc(d, func() { close(c) })
	return c
}
