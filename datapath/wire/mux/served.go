package mux

import (
	"context"
	"fmt"
	"sync/atomic"

	"lunar/datapath/protocol"
	"lunar/datapath/uring"
	"lunar/datapath/wire/nbd"
)

// servedStream is the server's end of a stream. It is an nbd.SetMember.
type servedStream struct {
	serverConn *serverConn
	id         uint64
	image      protocol.ImageID
	volume     *servedVolume
	ctx        context.Context // of its operations
	cancel     context.CancelFunc
	aborted    atomic.Bool // ctx has ended; for transfers, which have no context
	idle       chan struct{}

	// Only the lane changes the remaining fields.
	export  nbd.Export  // nil until the stream is admitted
	release func()      // from the registry of sets
	carrier nbd.Carrier // nil: every request takes a worker
	size    int64       // of the export, when it was last asked
	block   int64
	batch   []*protocol.Transfer
	running int // operations, and the admission
	ended   bool
}

// open handles kindOpen.
func (c *serverConn) open(h *header) error {
	text, err := c.conn.readText()
	if err != nil {
		return err
	}
	name, err := nbd.ParseName(text)
	if err != nil {
		return violation("%v", err)
	}
	if c.live >= maxStreams {
		c.server.refused.Add(1)
		c.answer(h, statusBusy, fmt.Sprintf("the limit of %d images on a connection is reached", maxStreams))
		return nil
	}
	s := &servedStream{
		serverConn: c, id: h.stream, image: name.Image, volume: c.server.acquireVolume(name.Volume), idle: make(chan struct{}), running: 1,
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	c.streams[s.id] = s
	c.live++
	c.server.running.Add(1)
	go s.admit(text)
	uring.Delegate()
	return nil
}

// admit opens the export, and waits for the operations of the node's earlier streams to the image.
func (s *servedStream) admit(name string) {
	c := s.serverConn
	var export nbd.Export
	var release func()
	err := c.checkPeer()
	if err == nil {
		export, release, err = c.exports.Admit(s.ctx, name, c.peer, s)
	}
	post(c.lane, func() {
		defer s.leave()
		h := &header{kind: kindOpen, stream: s.id}
		if err != nil {
			s.end()
			c.answer(h, nbd.OpenStatus(err), err.Error())
			return
		}
		s.export = export
		s.release = release
		s.block = int64(max(export.Info().Block, 1))
		if async, ok := export.(nbd.AsyncExport); ok {
			s.carrier = async.Carrier(c.laneIndex, transfersDone)
		}
		c.answer(h, 0, "")
	})
}

// Supersede implements nbd.SetMember.
func (s *servedStream) Supersede() {
	s.aborted.Store(true)
	s.cancel()
	post(s.serverConn.lane, s.end)
}

// Idle implements nbd.SetMember.
func (s *servedStream) Idle() <-chan struct{} { return s.idle }

// end cancels the stream's operations and refuses further requests.
func (s *servedStream) end() {
	if s.ended {
		return
	}
	s.ended = true
	s.aborted.Store(true)
	s.cancel()
	delete(s.serverConn.streams, s.id)
	s.finishIfIdle()
}

// leave ends one of the activities that running counts.
func (s *servedStream) leave() {
	s.running--
	s.finishIfIdle()
}

func (s *servedStream) finishIfIdle() {
	if !s.ended || s.running > 0 {
		return
	}
	close(s.idle)
	s.serverConn.live--
	go func() {
		server := s.serverConn.server
		defer server.running.Done()
		server.releaseVolume(s.volume)
		if s.export == nil {
			return
		}
		s.release()
		if err := s.export.Close(); err != nil {
			server.log.Warn("an image for redirected I/O was not closed", "name", s.serverConn.peer.Name, "error", err)
		}
	}()
	uring.Delegate()
}
