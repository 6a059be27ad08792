package model

import (
	"fmt"
	"slices"
	"time"

	"lunar/appliance/api"
)

// finishDelay keeps each reflink snapshot unfinished, in each term, unless somebody waits for it. The images are
// so small that it would otherwise be finished before anything could happen to it.
const finishDelay = 3 * time.Second

// duringSnapshot returns a fault that hits the coordinator between the answer to a reflink snapshot and its end.
func duringSnapshot(name string, hit func(*worker, *node) error) fault {
	var s *snapshot
	var instant copyWindows
	begin := func(w *worker, n *node) error {
		err := w.withReflinks(func() error {
			return w.insist("take a snapshot that stays unfinished", func() (err error) {
				s, instant, err = w.takeUnfinished()
				return err
			})
		})
		if err != nil {
			return err
		}
		return hit(w, n)
	}
	after := func(w *worker) error {
		return inTurn(
			func() error { return w.awaitFinished(s) },
			func() error { return w.keepSnapshot(s, instant) })
	}
	return fault{name: name, most: 3 * time.Second, aims: true, begin: begin, after: after}
}

// takeUnfinished takes a snapshot, and changes its image. It returns errSkipped if the snapshot is finished by then.
func (w *worker) takeUnfinished() (s *snapshot, instant copyWindows, err error) {
	err = w.withAnyImage(func(im *image) (err error) {
		if s, instant, err = w.takeSnapshot(im); err != nil {
			return err
		}
		for _, change := range []func(*worker, *node, *image, sectorRange) error{(*worker).write, (*worker).unmap} {
			part := w.span(im)
			if err := claimed(im, part, func() error { return change(w, w.node(), im, part) }); !tolerable(err) {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return nil, nil, err
	}
	if unfinished, err := w.isUnfinished(s); err != nil || unfinished {
		return s, instant, err
	}
	if err := w.keepSnapshot(s, instant); err != nil {
		return nil, nil, err
	}
	return nil, nil, errSkipped
}

// isUnfinished fails if a snapshot that was answered is not listed.
func (w *worker) isUnfinished(s *snapshot) (bool, error) {
	listed, err := w.listSnapshots()
	if err != nil {
		return false, err
	}
	listed = slices.DeleteFunc(listed, func(l api.Snapshot) bool { return l.Name != s.name })
	if len(listed) != len(s.images) {
		return false, fmt.Errorf("snapshot %s was answered, and is listed as %+v", s.name, listed)
	}
	return listed[0].Unfinished, nil
}

// awaitFinished only looks, so that the successor has to finish the snapshot unasked.
func (w *worker) awaitFinished(s *snapshot) error {
	return w.insist("wait for the end of snapshot "+s.name, func() error {
		unfinished, err := w.isUnfinished(s)
		if unfinished {
			return errSkipped
		}
		return err
	})
}
