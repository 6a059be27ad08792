package model

import (
	"sync"
	"time"

	"lunar/appliance/test/lab"
)

// blackoutFault cuts the power of all nodes and of the LUN, just after a durable and an unflushed write.
func blackoutFault() fault {
	var im *image
	begin := func(w *worker, _ *node) error {
		return w.insist("leave a write in the LUN's cache", func() error {
			im = oneOf(w.random, w.originals)
			return w.writeIntoBlackout(im)
		})
	}
	after := func(w *worker) error {
		return inTurn(func() error { return allReturned(w) }, func() error { return w.verify(im, w.node) })
	}
	return fault{name: "blackout", required: true, begin: begin, end: startAll, after: after}
}

// durableWrites are the ways in which a host makes a write durable. The disk's flush covers all earlier writes, so a
// blackout tests only the last of them.
var durableWrites = []struct {
	name  string
	write sectorChangeFunc
}{
	{"FUA", func(w *worker, n *node, im *image, s sectorRange) error { return w.writeWith(n, im, s, true) }},
	{"SYNCHRONIZE CACHE through another node", func(w *worker, n *node, im *image, s sectorRange) error {
		return inTurn(
			func() error { return w.writeWith(n, im, s, false) },
			func() error { return w.flushImage(w.otherThan(n), im) })
	}},
	{"the write cache off", func(w *worker, n *node, im *image, s sectorRange) error {
		return inTurn(
			func() error { return w.setWriteCache(w.otherThan(n), im, false) },
			func() error { return w.writeWith(n, im, s, false) },
			func() error { return w.setWriteCache(n, im, true) })
	}},
}

// writeIntoBlackout overwrites allocated blocks, because a first write is always durable.
func (w *worker) writeIntoBlackout(im *image) error {
	const half = 16 * blockSectors
	both := sectorRange{mibSectors, 2 * half}
	n, durable := w.node(), oneOf(w.random, durableWrites)
	err := claimed(im, both, func() error {
		return inTurn(
			func() error { return w.setWriteCache(n, im, true) },
			func() error { return w.prepareOverwrite(n, im, both) },
			func() error { return durable.write(w, n, im, sectorRange{both.first, half}) },
			func() error { return w.writeWith(n, im, sectorRange{both.first + half, half}, false) })
	})
	if err != nil {
		return err
	}
	if !w.cluster.LUNCache().Dirty() { // something has flushed meanwhile
		return errSkipped
	}
	w.cluster.Blackout()
	inDoubt := 0
	for _, im := range w.allImages() {
		inDoubt += im.loseCache()
		im.note("blackout", time.Now())
	}
	for _, n := range w.nodes {
		n.harmed = true
	}
	w.logf("the last durable write went to %s through %s, with %s; %d sectors may be lost; %v",
		im.name, n.Name, durable.name, inDoubt, w.cluster.CacheLosses())
	return nil
}

// startAll starts the nodes side by side, because each waits for a quorum.
func startAll(w *worker, _ *node) error {
	var starting sync.WaitGroup
	for _, n := range w.nodes {
		if !n.hasExited() {
			continue
		}
		n.counted = lab.IOCounters{}
		starting.Go(func() {
			if err := n.Start(w.ctx); err != nil { // awaitWhole tells a crash from a missed quorum
				w.logf("start %s: %v", n.Name, err)
			}
		})
	}
	starting.Wait()
	return nil
}

// allReturned ends the sessions of all nodes after a fault that has hit more than one.
func allReturned(w *worker) error {
	for _, n := range w.nodes {
		n.outages.Add(1)
	}
	return nil
}
