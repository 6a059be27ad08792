package volume

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"lunar/datapath/device"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/uring"
)

// The coordinator of a mirrored volume reads images from its own copy, which saves the way through md and a gate. Rule
// 15 of package gate says when that is safe. A read that fails in any way is repeated through the file system.

const (
	// copyDeadline is when a read is cancelled. It is repeated as soon as that has worked, or after the engine's Grace.
	copyDeadline = 500 * time.Millisecond
	// copyPause is how long a copy is left to md and its gate after a read has failed.
	copyPause = 5 * time.Second
	// maxRecallDelay is how long a read that the disk holds blocks recalls, after it has been given up.
	maxRecallDelay = 3 * time.Second
	// maxCopyReads bounds the reads of one copy in flight.
	maxCopyReads = 256
	// copyPoolShare bounds what the reads of all copies take from the buffer pool, and so what hung disks can keep.
	copyPoolShare = 4
	// minInPlace is the size from which copying costs an initiator's read too much.
	minInPlace = 128 << 10
)

// copyBytes counts those buffers.
var copyBytes atomic.Int64

// locator is a protocol.LocalFile that knows where the image's blocks are on the device.
type locator interface {
	Locate(r layout.Range) (e layout.Extent, generation uint64)
	StillLocated(generation uint64) bool
}

// ownCopy is a disk that has the same data as the volume's device.
type ownCopy struct {
	file   *uring.File
	pool   *uring.Pool
	permit context.Context //nolint:containedctx // reads are valid while it lasts
	reads  atomic.Int64    // in flight
	pauses atomic.Int64    // one for each read that has failed lately, or that the disk still holds
}

// ReadFromCopy lets reads use disk instead of the volume's device, until permit ends. Meanwhile disk must have every
// acknowledged write, at the same offset. No read that ends later than permit returns its data.
//
// It returns when the disk has released all reads. Calls must not overlap.
func (v *Volume) ReadFromCopy(permit context.Context, disk *device.Device) error {
	file, err := v.opts.Engine.Register(disk.Fd())
	if err != nil {
		return fmt.Errorf("volume %s: %w", v.opts.Name, err)
	}
	v.ownCopy.Store(&ownCopy{file: file, pool: v.opts.Engine.Pool(), permit: permit})
	<-permit.Done()
	v.ownCopy.Store(nil)
	return file.Close()
}

// copyRead is one read of a copy. It has a buffer of its own, because a hung disk could otherwise overwrite the data of
// the repetition. Only a large read of an initiator uses the request's buffer. If the disk holds that, the command ends
// with ErrLate, and the initiator repeats it.
type copyRead struct {
	op      uring.Op
	inPlace bool
	unblock func() // see blockRecalls; may be nil
	pending protocol.PendingIO

	from       *ownCopy
	req        *ioRequest
	locator    locator
	generation uint64
}

// copyReads has the free copyReads.
var copyReads = make(chan *copyRead, maxCopyReads)

// begin returns a read for part of a request's buffer, or nil if the copy is not to be read now.
func (c *ownCopy) begin(part []byte, inPlace bool) *copyRead {
	if c.pauses.Load() > 0 || c.reads.Load() >= maxCopyReads || copyBytes.Load() >= c.pool.Size()/copyPoolShare {
		return nil
	}
	buffer := part
	if !inPlace {
		if buffer = c.pool.Get(len(part)); buffer == nil {
			return nil
		}
	}
	var read *copyRead
	select {
	case read = <-copyReads:
	default:
		read = &copyRead{}
		read.op = uring.Op{Code: uring.Read, Deadline: copyDeadline, Done: read.done, Released: read.release}
	}
	c.reads.Add(1)
	copyBytes.Add(int64(len(buffer)))
	read.from, read.op.Buf, read.inPlace = c, buffer, inPlace
	return read
}

// readLocal starts a plain read of r. It takes the extents that it can from the node's own copy, and the others from the
// image's file.
func (req *ioRequest) readLocal(file *localFile, r layout.Range) {
	c := req.im.v.ownCopy.Load()
	rest := r.Off // start of the part not dispatched yet
	for off := r.Off; c != nil && file.locator != nil && off < r.End(); {
		e, generation := file.locator.Locate(layout.Range{Off: off, Len: r.End() - off})
		off = e.End()
		if !e.State.Readable() {
			continue
		}
		read := c.begin(req.part(e.FileOff, e.End()), req.limit.aborted != nil && e.Len >= minInPlace)
		if read == nil {
			break
		}
		req.readFile(file, rest, e.FileOff)
		read.locator = file.locator
		read.generation = generation
		read.start(req, e)
		rest = off
	}
	req.readFile(file, rest, r.End())
}

func (req *ioRequest) readFile(file *localFile, off, end int64) {
	if off < end {
		req.submit(file.File, file, req.part(off, end), off, layout.Range{Off: off, Len: end - off})
	}
}

func (read *copyRead) start(req *ioRequest, e layout.Extent) {
	read.req = req
	read.op.File = read.from.file
	read.op.Offset = e.DevOff
	read.op.Mark = req.mark
	req.left++
	req.im.lanes[req.lane].direct.Begin(&read.pending, e.Range())
	req.im.v.opts.Lanes[req.lane].Submit(&read.op)
}

func (read *copyRead) done(op *uring.Op) {
	c, req, r := read.from, read.req, read.pending.Range
	valid := op.Err == nil && c.permit.Err() == nil && read.locator.StillLocated(read.generation)
	if valid {
		if !read.inPlace {
			copy(req.part(r.Off, r.End()), op.Buf)
		}
		req.im.v.counters[req.lane].add(req.class(), r.Len)
	}
	if op.Err != nil {
		c.pauses.Add(1)
	}
	if op.Held && read.inPlace {
		read.blockRecalls()
		req.release(req.im.lateError())
		return
	}
	req.im.lanes[req.lane].direct.End(&read.pending)
	if !op.Held {
		read.release()
	}
	if !valid {
		req.redirect(r.Off, r.End())
	}
	req.release(nil)
}

// blockRecalls keeps the blocks of a held read from going to another image, whose data the disk could then put into an
// initiator's buffer. The read stays pending, because a recall may already wait for it. That ends with the read, with
// the permit, or after maxRecallDelay, because a hung disk must not block recalls for ever.
func (read *copyRead) blockRecalls() {
	im, lane := read.req.im, read.req.lane
	end := sync.OnceFunc(func() { im.lanes[lane].direct.End(&read.pending) })
	blocking, cancel := context.WithTimeout(read.from.permit, maxRecallDelay)
	stop := context.AfterFunc(blocking, func() { _ = im.v.post(context.Background(), lane, end) })
	read.unblock = func() {
		stop()
		cancel()
		end()
	}
}

// release runs when the kernel has released the buffer.
func (read *copyRead) release() {
	c := read.from
	if read.unblock != nil {
		read.unblock()
		read.unblock = nil
	}
	if read.op.Err != nil {
		time.AfterFunc(copyPause, func() { c.pauses.Add(-1) })
	}
	c.reads.Add(-1)
	copyBytes.Add(-int64(len(read.op.Buf)))
	if !read.inPlace {
		c.pool.Put(read.op.Buf)
	}
	read.op.Buf = nil
	read.from, read.req, read.locator, read.op.File = nil, nil, nil, nil
	select {
	case copyReads <- read:
	default:
	}
}
