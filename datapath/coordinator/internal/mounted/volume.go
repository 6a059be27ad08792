package mounted

import (
	"cmp"
	"errors"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/coordinator/internal/chain"
	"lunar/datapath/coordinator/internal/term"
	"lunar/datapath/device"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// Volume is a mounted volume in one term.
type Volume struct {
	Dev       *device.Device
	FS        *filesystem.Mount
	Term      *term.Term
	Log       *slog.Logger
	Tree      *catalog.Tree
	Snapshots *catalog.SnapshotStore
	Chains    *chain.Store // set while the volume is opened, before any call
	Steps     StepCounters

	// AttributeGeneration increases after each change of an attribute in the user namespace, and before its answer.
	AttributeGeneration atomic.Uint64

	NamesMu sync.Mutex // orders namespace changes and opens
	turns   keyTurns
	done    catalog.DoneChanges
}

// LoadDone reads which changes earlier terms have completed.
func (v *Volume) LoadDone() error { return v.done.Load(v.FS) }

// Once runs a change, unless an earlier try with the key of m has completed it.
func (v *Volume) Once(m protocol.Meta, change func() error) error {
	return v.done.Once(v.FS, m, change)
}

// ExaminePoints sets CopyBeforeWrite and Damaged of listed images. It leaves both as they are, and sets Unexamined, if
// a file cannot be read now.
func (v *Volume) ExaminePoints(all []protocol.Snapshot) []protocol.Snapshot {
	for i := range all {
		v.ExaminePoint(&all[i])
	}
	return all
}

// ExaminePoint is ExaminePoints for one image. It reports whether Damaged and Unverified are known.
func (v *Volume) ExaminePoint(s *protocol.Snapshot) (known bool) {
	if !s.CopyBeforeWrite {
		return true
	}
	open := func() (*os.File, error) {
		f, st, err := v.Snapshots.OpenImage(s.Name, s.Path)
		if err == nil && st.ID != s.ID {
			return nil, errors.Join(filesystem.ErrNotFound, f.Close())
		}
		return f, err
	}
	isStub, damage, err := v.Chains.Examine(s.ID, open)
	s.Unexamined = err != nil
	if err == nil {
		s.CopyBeforeWrite = isStub
		s.Damaged = cmp.Or(damage, s.Damaged) // a plain file may be unverified too
		s.BadBlock, s.Unexamined = v.Chains.Faults(s.ID)
		s.Unverified = chain.IsUnverified(s.Damaged)
	}
	return err == nil
}

// EachSnapshot visits the images of the snapshots whose names match. After an error it goes on with the others.
func (v *Volume) EachSnapshot(match func(name string) bool, visit func(protocol.Snapshot)) error {
	names, err := v.Snapshots.Names()
	for _, name := range names {
		if !match(name) {
			continue
		}
		images, listErr := v.Snapshots.List(name)
		if listErr != nil && !errors.Is(listErr, unix.ENOENT) {
			err = listErr
		}
		for _, s := range images {
			visit(s)
		}
	}
	return err
}
