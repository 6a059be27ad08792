package model

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
)

// formatState is what the workers share about the formats of snapshots.
type formatState struct {
	setting           sync.Mutex   // held by the worker that changes the volume's format, or relies on it
	reflinks, chained atomic.Int64 // snapshots that were compared with the model
}

func (f *formatState) String() string {
	return fmt.Sprintf("%d reflink and %d copy-before-write snapshots", f.reflinks.Load(), f.chained.Load())
}

func (w *worker) someFormat() api.SnapshotFormat {
	return oneOf(w.random, []api.SnapshotFormat{api.FormatReflink, api.FormatCopyBeforeWrite})
}

func (w *worker) setFormat(volumeName string, format api.SnapshotFormat) error {
	what := fmt.Sprint("set the format of ", volumeName, " to ", format)
	return w.demand(what, func(ctx context.Context, c *api.Client) error {
		_, err := c.SetSnapshotFormat(ctx, volumeName, api.SetSnapshotFormat{Format: format})
		return err
	})
}

func (w *worker) useCopyBeforeWrite() error {
	return w.setFormat(lab.ClusterVolume, api.FormatCopyBeforeWrite)
}

func (w *worker) changeFormat() error {
	if !w.formats.setting.TryLock() {
		return errSkipped
	}
	defer w.formats.setting.Unlock()
	return w.setFormat(lab.ClusterVolume, w.someFormat())
}

// withReflinks runs do while no other worker changes the format, and then goes back to copy-before-write.
func (w *worker) withReflinks(do func() error) error {
	w.formats.setting.Lock()
	defer w.formats.setting.Unlock()
	if err := w.setFormat(lab.ClusterVolume, api.FormatReflink); err != nil {
		return err
	}
	result := do()
	if tolerable(result) {
		if err := w.useCopyBeforeWrite(); err != nil {
			return err
		}
	}
	return result
}

// convert makes all snapshots plain files, under the hosts and the other operator. It is refused while that operator has
// a snapshot mapped, and then goes on. Each snapshot is compared with the model again before it is deleted, or at the end.
func (w *worker) convert() error {
	isChained := func(l api.Snapshot) bool { return l.CopyBeforeWrite }
	if listed, err := w.listSnapshots(); err != nil || !slices.ContainsFunc(listed, isChained) {
		return cmp.Or(err, errSkipped)
	}
	return w.withReflinks(func() error {
		err := w.demand("convert the snapshots", func(ctx context.Context, c *api.Client) error {
			_, err := c.ConvertSnapshots(ctx, lab.ClusterVolume)
			return err
		})
		if err != nil {
			return err
		}
		listed, err := w.listSnapshots()
		if err == nil && slices.ContainsFunc(listed, isChained) {
			err = fmt.Errorf("the conversion has left %+v", listed)
		}
		return err
	})
}

// listSnapshots lists the snapshots of the volume, and checks them by checkStates.
func (w *worker) listSnapshots() (listed []api.Snapshot, err error) {
	err = w.demand("list the snapshots", func(ctx context.Context, c *api.Client) (err error) {
		listed, err = c.Snapshots(ctx, lab.ClusterVolume)
		return err
	})
	if err != nil {
		return nil, err
	}
	return listed, checkStates(listed)
}

// checkStates demands that no snapshot is damaged: only Lunar writes the images, and no repair loses a file. A
// copy-before-write snapshot is never unfinished or unmeasured.
func checkStates(listed []api.Snapshot) error {
	for _, l := range listed {
		if l.Damaged != "" || l.CopyBeforeWrite && (l.Unfinished || l.Unmeasured) {
			return fmt.Errorf("a snapshot is listed as %+v", l)
		}
	}
	return nil
}

// countFormat counts a snapshot that is about to be compared.
func (w *worker) countFormat(s *snapshot) error {
	listed, err := w.listSnapshots()
	if err != nil {
		return err
	}
	i := slices.IndexFunc(listed, func(l api.Snapshot) bool { return l.Name == s.name })
	switch {
	case i < 0:
		return fmt.Errorf("snapshot %s was answered, and is not among %+v", s.name, listed)
	case listed[i].CopyBeforeWrite:
		w.formats.chained.Add(1)
	default:
		w.formats.reflinks.Add(1)
	}
	return nil
}
