package model

import (
	"errors"
	"fmt"
	"time"

	"lunar/iscsi/pdu"
)

const (
	resetName = "LOGICAL UNIT RESET"

	errResetRejected setback = "reset rejected"
	errNotSolicited  setback = "ended before its data"
)

// resetAndOverwrite leaves a write with one node, resets the LUN through another, and at once writes newer data
// there. Half of the old writes get their data just before the reset, and race with it. The others get their data
// after the newer write, and so land for certain unless the reset has ended them.
func (w *worker) resetAndOverwrite() error {
	const lateness = 50 * time.Millisecond // gives the old write time to land
	n, im := w.node(), w.image()
	other, s := w.otherThan(n), w.span(im)
	s.count = min(s.count, maxImmediate/sectorSize)
	return claimed(im, s, func() error {
		if _, err := w.send(n, im.lun, capacityCommand()); err != nil { // takes the unit attentions
			return err
		}
		if err := w.resetDuringWrite(n, other, im, s); err != nil {
			return err
		}
		w.sleep(lateness)
		return w.readCacheAndDisk(other, im, s)
	})
}

// resetDuringWrite returns once the old write through n has been answered, or can no longer land.
func (w *worker) resetDuringWrite(n, other *node, im *image, s sectorRange) error {
	version, dataFirst := w.nextVersion(), w.oneIn(2)
	data := stamps(im.name, s, version)
	what := fmt.Sprintf("WRITE of version %d through %s, before a reset", version, n.Name)
	old := im.begin(what, s.first, sectorsOf(data))
	old.finish(errAborted) // its content is possible from now until the next acknowledged change
	var result error
	err := w.exchange(n, func(session *session) error {
		write, err := session.beginSolicited(im.lun, writeCommand(s, data, false))
		if err != nil || write.ended {
			result = errNotSolicited
			return err
		}
		if dataFirst {
			err = write.sendData()
		}
		if err != nil {
			return err
		}
		if result = w.resetLUN(other, im); result == nil {
			result = w.write(other, im, s)
		}
		return write.finish()
	})
	if errors.Is(err, errPathLost) {
		w.giveUp(err)
	}
	if !tolerable(result) || err == nil {
		return result
	}
	return err
}

func (w *worker) resetLUN(n *node, im *image) error {
	var result pdu.TaskResult
	began := time.Now()
	err := w.exchange(n, func(s *session) (err error) {
		result, err = s.resetLUN(im.lun)
		return err
	})
	switch {
	case err != nil:
		return err
	case result == pdu.TaskRejected:
		return errResetRejected
	case result == pdu.TaskNoLUN: // the node has yet to learn of a mapping, as for a command
		return errNoUnit
	case result != pdu.TaskComplete:
		return fmt.Errorf("reset of LUN %d through %s: response %d", im.lun, n.Name, result)
	}
	im.note(resetName+" through "+n.Name, began)
	return nil
}

func (s *session) resetLUN(lun uint16) (pdu.TaskResult, error) {
	var h pdu.Header
	h.Reset(pdu.OpTaskRequest, pdu.FlagFinal|byte(pdu.LUNReset))
	h.SetImmediate()
	h.SetLUN(pdu.EncodeLUN(uint32(lun)))
	h.SetITT(abortTag | s.cmdSN)
	h.SetCmdSN(s.cmdSN)
	pdu.TaskRequest{Header: &h}.SetRefTag(pdu.NoTag)
	err := s.send(&h, nil)
	for err == nil && h.Opcode() != pdu.OpTaskResponse {
		h, _, err = s.next()
	}
	return pdu.TaskResponse{Header: &h}.Result(), err
}

// solicitedWrite is a write that its node has received, and whose data the node has asked for.
type solicitedWrite struct {
	session     *session
	lun         uint16
	r2t         pdu.Header
	data        []byte
	sent, ended bool
}

// beginSolicited sends a write without immediate data, and waits for the R2T or the response.
func (s *session) beginSolicited(lun uint16, c command) (write *solicitedWrite, err error) {
	write = &solicitedWrite{session: s, lun: lun, data: c.out}
	if err = s.startWith(lun, c, 0); err == nil {
		write.r2t, _, err = s.next()
	}
	write.ended = write.r2t.Opcode() != pdu.OpR2T
	return write, err
}

func (w *solicitedWrite) sendData() error {
	w.sent = true
	w.session.out = w.data
	return w.session.sendSolicited(pdu.R2T{Header: &w.r2t})
}

// finish sends the data if that is still due, and waits for the write's response. TEST UNIT READY goes first,
// or the reset's unit attention would end the write even on a node that has not aborted it.
func (w *solicitedWrite) finish() error {
	s := w.session
	if !w.sent {
		tag := s.cmdSN
		err := s.start(w.lun, command{cdb: []byte{0x00}})
		if err == nil {
			err = w.awaitResponse(tag)
		}
		if err == nil {
			err = w.sendData()
		}
		if err != nil {
			return err
		}
	}
	if w.ended {
		return nil
	}
	return w.awaitResponse(w.r2t.ITT())
}

// awaitResponse waits for the response with that tag, and notes if the write's response comes first.
func (w *solicitedWrite) awaitResponse(tag uint32) error {
	for {
		h, _, err := w.session.next()
		if err != nil {
			return err
		}
		w.ended = w.ended || h.ITT() == w.r2t.ITT()
		if h.ITT() == tag {
			return nil
		}
	}
}
