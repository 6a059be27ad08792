package iscsi

import (
	"slices"

	"lunar/iscsi/pdu"
)

// commandWindow is the session's CmdSN window, RFC 7143 §4.2.2.1. A command occupies a slot from
// its delivery until its response is sent or leaveWindow, and MaxCmdSN advances only when a slot is free.
type commandWindow struct {
	expCmdSN  uint32
	depth     int
	used      int    // slots that commands occupy
	announced uint32 // the last MaxCmdSN sent to the initiator
	early     []earlyRequest
}

// earlyRequest is a request that arrived ahead of ExpCmdSN.
type earlyRequest struct {
	sn      uint32
	head    pdu.Header
	task    *task // for a SCSI command
	data    []byte
	handler *opcodeHandler
}

// windowPosition classifies a CmdSN relative to the window.
type windowPosition uint8

const (
	positionNext windowPosition = iota
	positionEarly
	positionInvalid // outside the window, or a duplicate: silently ignored
)

func (w *commandWindow) maxCmdSN() uint32 { return w.expCmdSN + uint32(max(w.depth-w.used, 0)) - 1 }

// openedUnannounced reports whether the window is open while the initiator believes it closed.
func (w *commandWindow) openedUnannounced() bool {
	return w.announced == w.expCmdSN-1 && w.announced != w.maxCmdSN()
}

func (w *commandWindow) position(sn uint32) windowPosition {
	switch {
	case !pdu.InWindow(sn, w.expCmdSN, w.maxCmdSN()):
		return positionInvalid
	case sn == w.expCmdSN:
		return positionNext
	}
	for i := range w.early {
		if w.early[i].sn == sn {
			return positionInvalid
		}
	}
	return positionEarly
}

// holdsBuffers reports whether an early command has a buffer.
func (w *commandWindow) holdsBuffers() bool {
	return slices.ContainsFunc(w.early, func(h earlyRequest) bool { return h.task != nil && h.task.buf != nil })
}

// next removes and returns the early request whose CmdSN is ExpCmdSN.
func (w *commandWindow) next() (earlyRequest, bool) {
	for i := range w.early {
		if w.early[i].sn == w.expCmdSN {
			h := w.early[i]
			end := len(w.early) - 1
			w.early[i], w.early[end] = w.early[end], earlyRequest{}
			w.early = w.early[:end]
			return h, true
		}
	}
	return earlyRequest{}, false
}

// deliverInOrder runs the request in head now, or keeps it until its CmdSN is next. t is set for a
// SCSI command. The data of any other request is copied if it has to wait.
func (c *conn) deliverInOrder(head *pdu.Header, t *task) {
	switch c.win.position(head.CmdSN()) {
	case positionNext:
		c.deliver(head, t, c.rx.dst, c.rx.handler)
		if len(c.win.early) > 0 {
			c.deliverEarly()
		}
	case positionEarly:
		h := earlyRequest{sn: head.CmdSN(), head: *head, task: t, handler: c.rx.handler}
		if t == nil {
			h.data = append([]byte(nil), c.rx.dst...)
		}
		c.win.early = append(c.win.early, h)
	case positionInvalid:
		if t != nil {
			c.dropTask(t)
		}
	}
}

// deliverEarly runs the early requests that have become next in order.
func (c *conn) deliverEarly() {
	for h, ok := c.win.next(); ok && !c.closing; h, ok = c.win.next() {
		c.deliver(&h.head, h.task, h.data, h.handler)
	}
}

// skippedHandler stands for a request that will not come.
var skippedHandler = opcodeHandler{run: func(*conn, *pdu.Header, []byte) {}}

// skipCmdSN treats a CmdSN as received. If its request arrives after all, it is dropped.
func (c *conn) skipCmdSN(sn uint32) {
	switch c.win.position(sn) {
	case positionNext:
		c.win.expCmdSN++
		c.deliverEarly()
	case positionEarly:
		c.win.early = append(c.win.early, earlyRequest{sn: sn, handler: &skippedHandler})
	}
}

func (c *conn) deliver(head *pdu.Header, t *task, data []byte, h *opcodeHandler) {
	c.win.expCmdSN++
	if t == nil {
		h.run(c, head, data)
		return
	}
	c.win.used++
	t.inWindow = true
	c.startTask(t)
	if c.holds.outside > 0 { // t may have taken the last slot that the initiator knows of
		c.announceIfOpened()
	}
}
