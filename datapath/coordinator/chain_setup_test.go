package coordinator_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"lunar/datapath/coordinator"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// chainVolume is a volume whose snapshots are copy-before-write, unless reflink is set.
type chainVolume struct {
	*volume
	reflink atomic.Bool
}

func newChainVolume(t testing.TB) *chainVolume {
	v := &chainVolume{}
	v.volume = mountWith(t, format(t, filesystem.XFS, 400*mib, loopdev.Options{}), v.options(1))
	return v
}

func (v *chainVolume) options(epoch uint64) coordinator.Options {
	return coordinator.Options{
		Epoch: epoch, Cluster: "c", Quiet: time.Millisecond,
		CopyBeforeWrite: func() bool { return !v.reflink.Load() },
	}
}

// nextTerm hands the volume over, and mounts it with the changed options.
func (v *chainVolume) nextTerm(t testing.TB, changes ...func(*coordinator.Options)) {
	t.Helper()
	deviceMu.Lock()
	err := v.Handover(ctx)
	deviceMu.Unlock()
	mustSucceed(t, err)
	o := v.options(v.Epoch() + 1)
	o.Engine = v.engine
	for _, change := range changes {
		change(&o)
	}
	v.volume = mountWith(t, v.dev, o)
}

func mustSucceed(t testing.TB, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// inRoot calls fn with a path to the volume's root, as another program would see it.
func (v *chainVolume) inRoot(t testing.TB, fn func(root string) error) {
	t.Helper()
	root, err := v.MountFD()
	mustSucceed(t, err)
	mustSucceed(t, fn(fmt.Sprintf("/proc/self/fd/%d", root.Fd())), root.Close())
}

// chainFiles returns the files of all chains that match a pattern, relative to the root.
func (v *chainVolume) chainFiles(t testing.TB, pattern string) (names []string) {
	t.Helper()
	v.inRoot(t, func(root string) error {
		found, err := filepath.Glob(root + "/.lunar/chains/*/" + pattern)
		for _, p := range found {
			names = append(names, p[len(root):])
		}
		return err
	})
	return names
}

// plainFile reads a file as another program would.
func (v *chainVolume) plainFile(t testing.TB, p string) (content []byte) {
	t.Helper()
	v.inRoot(t, func(root string) (err error) {
		content, err = os.ReadFile(root + "/" + p)
		return err
	})
	return content
}

func (v *chainVolume) dropSnapshot(t testing.TB, name string) {
	t.Helper()
	mustSucceed(t, v.DeleteSnapshot(ctx, v.meta(), name, ""), v.AwaitChainCleanup(ctx))
}

func (v *chainVolume) listed(t testing.TB, name string) protocol.Snapshot {
	t.Helper()
	all, err := v.Snapshots(ctx)
	mustSucceed(t, err)
	for _, s := range all {
		if s.Name == name {
			return s
		}
	}
	t.Fatalf("no snapshot %s in %+v", name, all)
	return protocol.Snapshot{}
}

func (v *chainVolume) detach(t testing.TB, o *attachedImage) {
	t.Helper()
	mustSucceed(t, v.Detach(ctx, o.call, o.id))
}

// wantSnapshot checks the size and the content of a snapshot.
func (v *chainVolume) wantSnapshot(t testing.TB, name string, want []byte) {
	t.Helper()
	s := v.listed(t, name)
	o := v.attach(t, protocol.SnapshotPath(name, s.Path))
	defer v.detach(t, o)
	if s.Size != int64(len(want)) {
		t.Fatalf("snapshot %s has %d bytes, not %d", name, s.Size, len(want))
	}
	wantBytes(t, "snapshot "+name, o.read(t, 0, len(want)), want)
}

func wantBytes(t testing.TB, what string, got, want []byte) {
	t.Helper()
	if bytes.Equal(got, want) {
		return
	}
	at := 0
	for at < min(len(got), len(want)) && got[at] == want[at] {
		at++
	}
	t.Fatalf("%s differs at offset %d; it has %d bytes, and should have %d", what, at, len(got), len(want))
}
