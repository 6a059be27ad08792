package model

import (
	"errors"
	"fmt"
	"time"

	"lunar/appliance/test/lab/vdisk"
)

// lateWriteFault stalls a host's write in the disk, while that host changes paths and writes newer data.
var lateWriteFault = fault{
	name: "late-write", harmless: true, serves: true, needsCopy: true, required: true, begin: overtakeStalledWrite,
}

const (
	mostStall      = 40 * time.Second
	mostShortStall = 12 * time.Second // without LUNAR_MINUTES
	stallWait      = 2 * time.Second  // for the write to reach a disk
	grantWait      = time.Second      // after an allocation, until other nodes are granted its region
	landingTime    = time.Second      // for a write that the disk has released

	errNotStalled setback = "the write has not reached the disk"
)

// newerChanges can follow a write whose outcome is unknown. Writes come first, because only they need no recall.
var newerChanges = []sectorChangeFunc{
	(*worker).write, (*worker).write, (*worker).write, (*worker).writeSame, (*worker).unmap, (*worker).writeZeroes,
}

func overtakeStalledWrite(w *worker, n *node) error {
	longest := mostShortStall
	if isLongRun() {
		longest = mostStall
	}
	stall := w.between(giveUpTime, longest)
	return w.insist("stall a write", func() error {
		im := oneOf(w.random, w.originals)
		s := w.span(im)
		s.count = min(s.count, maxImmediate/sectorSize)
		return claimed(im, s, func() error { return w.overtake(n, im, s, stall) })
	})
}

// overtake leaves a write with n, and changes its sectors again through any node once the host has given n up.
func (w *worker) overtake(n *node, im *image, s sectorRange, stall time.Duration) error {
	if !w.oneIn(4) { // else it may be a first write
		if err := w.prepareOverwrite(n, im, s); err != nil {
			return err
		}
	}
	lands, err := w.abandonWrite(n, im, s, stall)
	w.sleep(giveUpTime)
	w.drop(n)
	if err != nil {
		return err
	}
	through, change := oneOf(w.random, w.nodes), oneOf(w.random, newerChanges)
	w.logf("a write through %s stalls for %v; its host moves to %s", n.Name, stall.Round(time.Second), through.Name)
	err = w.insist("change the sectors again", func() error {
		if err := change(w, through, im, s); !errors.Is(err, errNoSpace) {
			return err
		}
		return nil // another worker keeps the volume full
	})
	if err != nil {
		return err
	}
	if err := w.pass(time.Until(lands) + landingTime); err != nil {
		return err
	}
	return w.insist("read after the stall", func() error { return w.readEverywhere(im, s) })
}

// prepareOverwrite allocates the sectors, and lets n ask for their grant.
func (w *worker) prepareOverwrite(n *node, im *image, s sectorRange) error {
	if err := w.write(n, im, s); err != nil {
		return err
	}
	w.sleep(grantWait)
	err := w.write(n, im, s)
	w.sleep(retryPause)
	return err
}

// abandonWrite sends a write that the disk of n or of the coordinator holds back, and returns when it will land. The
// host then closes its connection, or falls silent.
func (w *worker) abandonWrite(n *node, im *image, s sectorRange, stall time.Duration) (lands time.Time, err error) {
	version := w.nextVersion()
	data := stamps(im.name, s, version)
	began := make(chan struct{}, len(w.nodes))
	arrived := func() { began <- struct{}{} }
	err = w.stallDisks(n, vdisk.Stall{For: stall, Containing: data[:stampSize], Arrived: arrived})
	defer func() { err = errors.Join(err, w.stallDisks(n, vdisk.Stall{})) }()
	if err != nil {
		return lands, err
	}
	if _, err := w.send(n, im.lun, capacityCommand()); err != nil { // takes the unit attentions
		return lands, err
	}
	what := fmt.Sprintf("WRITE of version %d through %s, stalled for %v", version, n.Name, stall)
	im.begin(what, s.first, sectorsOf(data)).finish(errPathLost)
	write := writeCommand(s, data, w.oneIn(4))
	err = w.exchange(n, func(session *session) error { return session.start(im.lun, write) })
	if err != nil {
		return lands, err
	}
	select {
	case <-began:
	case <-time.After(stallWait):
		w.drop(n)
		return lands, errNotStalled
	}
	if w.oneIn(2) {
		w.drop(n)
	}
	return time.Now().Add(stall), nil
}

// stallDisks gives a Stall to each disk that may get a write through a node. On a mirror, that node's copy is enough.
func (r *modelRun) stallDisks(through *node, s vdisk.Stall) error {
	if r.mirrored {
		return through.Stall(s)
	}
	for _, n := range r.nodes {
		if err := n.Stall(s); err != nil {
			return err
		}
	}
	return nil
}
