package coordinator_test

import (
	"errors"
	"testing"

	"lunar/datapath/coordinator"
)

// largeChange is a length from which an UNMAP saves old data by cloning instead of copying, with a margin.
const largeChange = 9 * mib

// eachSnapshotFormat runs a test with reflink snapshots, and with copy-before-write snapshots.
func eachSnapshotFormat(t *testing.T, fn func(t *testing.T, copyBeforeWrite bool)) {
	t.Run("reflink", func(t *testing.T) { fn(t, false) })
	t.Run("copy-before-write", func(t *testing.T) { fn(t, true) })
}

// withFormat chooses the format of the next snapshots of this term.
func (v *volume) withFormat(copyBeforeWrite bool) *volume {
	v.newFormat.Store(copyBeforeWrite)
	return v
}

// convertToReflinks makes all snapshots plain files. Later snapshots are reflinks too.
func (v *volume) convertToReflinks() error {
	return v.withFormat(false).Parts().Snapshots.ConvertSnapshots(ctx, func(int, int) {})
}

// countChained returns the number of copy-before-write snapshots. It fails the test if a snapshot is damaged, which
// no power cut or passing disk error may cause.
func (v *volume) countChained(t testing.TB) (count int) {
	t.Helper()
	all, err := v.SnapshotEntries(ctx)
	must(t, err)
	for _, s := range all {
		if s.Damaged != "" || s.CopyBeforeWrite && s.Unfinished {
			t.Fatalf("snapshot %s of %s is listed as %+v", s.Name, s.Path, s)
		}
		if s.CopyBeforeWrite {
			count++
		}
	}
	return count
}

// isMissing reports whether a file does not exist. A damaged snapshot does exist.
func isMissing(err error) bool {
	return errors.Is(err, coordinator.ErrNotFound) && !errors.Is(err, coordinator.ErrDamaged)
}
