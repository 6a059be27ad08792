package model

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/load"
	"lunar/iscsi/scsi"
)

// steadyTarget maps all images too. Unlike the workers' target it never gets or loses a LUN.
const steadyTarget = lab.InitiatorPrefix + "steady"

// Unit attentions that have another cause than a move.
const (
	senseModeChanged     = 0x062A01
	senseAccessChanged   = 0x062A06
	senseCapacityChanged = 0x062A09
)

const witnessPause = 20 * time.Millisecond

// witness is a host that stays logged in at one node, and must not notice any move.
type witness struct {
	*worker
	run *movingRun

	answers map[string][]byte // the first to each question, which all later ones must equal
	sizes   map[*image]int    // the latest

	session *session
	heard   map[*image]time.Time // when the session began the last command that got no unit attention
}

func (m *movingRun) newWitness(home *node) *witness {
	w := m.newWorker(home)
	w.target = steadyTarget
	return &witness{worker: w, run: m, answers: map[string][]byte{}, sizes: map[*image]int{}}
}

// look asks all that a host knows a disk by, and reads from it.
func (w *witness) look(im *image) error {
	return inTurn(
		func() error { return w.checkCapacity(im) },
		func() error { return w.checkSame(im, "serial number", command{cdb: load.Inquiry(0x80), in: 255}) },
		func() error { return w.checkSame(im, "designators", command{cdb: load.Inquiry(0x83), in: 255}) },
		func() error { return w.checkSame(im, "list of LUNs", reportLUNsCommand()) },
		func() error { _, err := w.answer(im, readCommand(sector0)); return err })
}

// lookAtReservation checks that the counter's disk is reserved as it was, and that this keeps the witness out.
func (w *witness) lookAtReservation() error {
	im := w.run.counter.image
	return inTurn(
		func() error { return w.checkSame(im, "keys", command{cdb: load.ReserveIn(0), in: 255}) },
		func() error { return w.checkSame(im, "reservation", command{cdb: load.ReserveIn(1), in: 255}) },
		func() error {
			s := sectorRange{1, 1}
			a, began, err := w.ask(im, writeCommand(s, stamps("intruder", s, 0), false))
			switch {
			case err != nil, a.Status == scsi.ReservationConflict:
				return err
			case a.Status == scsi.Good:
				return fmt.Errorf("%s has let a host write to %s that is not registered", w.home.Name, im.name)
			}
			return w.judge(im.lun, began, resultOf(a))
		})
}

func (w *witness) checkSame(im *image, what string, c command) error {
	now, err := w.answer(im, c)
	if err != nil {
		return err
	}
	what += " of " + im.name
	if first, known := w.answers[what]; known && !bytes.Equal(now, first) {
		return fmt.Errorf("%s through %s:\nfirst %x\nnow   %x", what, w.home.Name, first, now)
	}
	w.answers[what] = now
	return nil
}

// checkCapacity allows for a growth that is under way.
func (w *witness) checkCapacity(im *image) error {
	answer, err := w.answer(im, capacityCommand())
	if err != nil {
		return err
	}
	size, most := int(be.Uint64(answer))+1, im.all().count
	if w.mayChange(im) {
		most += maxGrowth
	}
	if size < w.sizes[im] || size > most {
		return fmt.Errorf("%s has %d sectors through %s, not %d to %d", im.name, size, w.home.Name, w.sizes[im], most)
	}
	w.sizes[im] = size
	return nil
}

// mayChange reports whether others grow the image and switch its write cache.
func (w *witness) mayChange(im *image) bool { return slices.Contains(w.originals, im) }

func (w *witness) answer(im *image, c command) ([]byte, error) {
	a, began, err := w.ask(im, c)
	if err == nil {
		err = w.judge(im.lun, began, resultOf(a))
	}
	return a.Data, err
}

// ask runs a command. It fails if the host learns of anything that neither a fault nor another host explains.
func (w *witness) ask(im *image, c command) (a load.CommandResult, began time.Time, err error) {
	n := w.home
	wasOut, outages := n.out.Load(), n.outages.Load()
	var noticed error
	err = w.exchange(n, func(s *session) (err error) {
		if s != w.session {
			w.session, w.heard = s, map[*image]time.Time{}
		}
		began = time.Now()
		for range maxAttentions {
			if err = s.start(im.lun, c); err == nil {
				a, err = s.await()
			}
			if err != nil || a.Key() != keyUnitAttention {
				break
			}
			if !w.explains(im, a.Sense) {
				noticed = fmt.Errorf("%s has raised the unit attention %06x for %s", n.Name, a.Sense, im.name)
			}
		}
		if s.rescans > 0 && !wasOut && !n.out.Load() {
			noticed = fmt.Errorf("%s has said that the LUNs have changed", n.Name)
		}
		return err
	})
	switch {
	case noticed != nil:
		return a, began, noticed
	case err == nil && a.Status == scsi.Good && c.cdb[0] == load.Capacity()[0]: // INQUIRY passes a unit attention
		w.heard[im] = began
	case errors.Is(err, errPathLost) && !errors.Is(err, os.ErrDeadlineExceeded) && w.ctx.Err() == nil &&
		!wasOut && !n.out.Load() && n.outages.Load() == outages:
		return a, began, fmt.Errorf("the healthy node %s has ended a session: %s", n.Name, err.Error())
	}
	return a, began, err
}

func (w *witness) explains(im *image, sense uint32) bool {
	since, known := w.heard[im]
	switch {
	case !known, w.home.out.Load(): // the session is new, or its node
		return true
	case sense == senseAccessChanged:
		return !w.run.calmSince(since)
	}
	return (sense == senseModeChanged || sense == senseCapacityChanged) && w.mayChange(im)
}

// lookAtAll has to succeed. The images must be at rest.
func (w *witness) lookAtAll() error {
	for _, im := range w.run.everyImage() {
		err := w.insist("look at "+im.name, func() error {
			err := w.look(im)
			if err == nil && w.sizes[im] != im.all().count {
				err = fmt.Errorf("%w: it has %d sectors, not %d", errSkipped, w.sizes[im], im.all().count)
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	return w.insist("look at the reservation", w.lookAtReservation)
}

func (w *witness) lookAtSome() error {
	w.sleep(witnessPause)
	if w.oneIn(3) {
		return w.lookAtReservation()
	}
	return w.look(oneOf(w.random, w.run.everyImage()))
}
