package model

import (
	"slices"
	"time"
)

// This file has the faults that must come at a certain moment, which chance would seldom hit.

// zeroAndFlush leaves holes as the last changes of a coordinator that is about to lose its power.
// Nothing else may modelRun: any allocation would commit them along with its own.
func (w *worker) zeroAndFlush(coordinator *node) error {
	s := sectorRange{2 * mibSectors, 32 * blockSectors}
	flusher := w.otherThan(coordinator) // it redirects nothing, so its flush need not reach the coordinator
	for _, im := range w.originals {
		if err := w.insist("write", func() error { return w.write(w.otherThan(flusher), im, s) }); err != nil {
			return err
		}
	}
	for _, im := range w.originals {
		zero := oneOf(w.random, []sectorChangeFunc{(*worker).unmap, (*worker).writeZeroes})
		if err := w.insist("zero", func() error { return zero(w, w.otherThan(flusher), im, s) }); err != nil {
			return err
		}
	}
	for _, im := range w.originals {
		if err := w.insist("flush", func() error { return w.flushImage(flusher, im) }); err != nil {
			return err
		}
	}
	return nil
}

// cutDuringRecall cuts a node off that has returned a hole and awaits the next grant, and asks it
// about the hole after a write there. The third node is stopped meanwhile, to draw the recall out.
func cutDuringRecall(w *worker, n *node) error {
	coordinator, err := w.coordinator()
	if err != nil {
		return err
	}
	im, s := w.original(thinImage), sectorRange{2 * mibSectors, mibSectors}
	hole := sectorRange{s.first + mibSectors/2, blockSectors}
	if err := w.insist("claim a region", func() error { return claimIfFree(im, s) }); err != nil {
		return err
	}
	defer im.release(s)
	err = inTurn(
		func() error { return w.unmap(coordinator, im, s) },
		func() error { return w.seekGrants(w.nodes, im, hole) },
		func() error { return w.writeAcrossCut(coordinator, n, im, hole) },
		func() error { return w.checkHoles(n, im, hole.first) })
	if tolerable(err) {
		return nil
	}
	return err
}

func claimIfFree(im *image, s sectorRange) error {
	if !im.claim(s) {
		return errSkipped
	}
	return nil
}

// writeAcrossCut writes through the coordinator, and isolates n while the third node holds that up.
func (w *worker) writeAcrossCut(coordinator, n *node, im *image, s sectorRange) error {
	const recallTime = 300 * time.Millisecond // for n to answer
	third := w.nodes[slices.IndexFunc(w.nodes, func(o *node) bool { return o != n && o != coordinator })]
	if err := third.Freeze(w.ctx); err != nil {
		return err
	}
	cut := make(chan error)
	go func() {
		time.Sleep(recallTime)
		err := n.Isolate(w.ctx)
		third.Thaw()
		cut <- err
	}()
	written := w.write(coordinator, im, s)
	if err := <-cut; err != nil {
		return err
	}
	return written
}
