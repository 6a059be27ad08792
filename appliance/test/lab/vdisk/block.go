package vdisk

import (
	"errors"
	"io"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// The block device of virtio 1.2, section 5.2.
const (
	// A limit of segments, the sector size, flush, discard, indirect descriptors, version 1.
	blockFeatures = 1<<2 | 1<<6 | 1<<9 | 1<<13 | 1<<28 | 1<<32

	sectorSize  = 512
	maxSegments = 254
	maxDiscard  = 1 << 22 // sectors

	opRead, opWrite, opFlush, opSerial, opDiscard = 0, 1, 4, 8, 11
	statusOK, statusFailed                        = 0, 1
)

// DropWriteCache makes the disk report no write cache, so that a kernel which boots later sends no flushes.
func (d *Disk) DropWriteCache() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.writeThrough = true
}

func (d *Disk) features() uint64 {
	const flush = 1 << 9
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.writeThrough {
		return blockFeatures &^ flush
	}
	return blockFeatures
}

// configuration returns struct virtio_blk_config.
func (d *Disk) configuration() []byte {
	c := make([]byte, 256)
	le.PutUint64(c, uint64(d.size/sectorSize))
	le.PutUint32(c[12:], maxSegments)
	le.PutUint32(c[20:], uint32(d.sector))
	le.PutUint32(c[36:], maxDiscard)
	le.PutUint32(c[40:], 1)                           // ranges in a discard
	le.PutUint32(c[44:], uint32(d.sector/sectorSize)) // their alignment, sectors
	return c
}

// request is an I/O, with its buffers in the kernel's memory.
type request struct {
	IO
	head   uint16
	op     uint32
	data   [][]byte
	status *byte
}

func parseRequest(head uint16, buffers [][]byte) *request {
	header, last := buffers[0], len(buffers)-1
	r := &request{head: head, op: le.Uint32(header), data: buffers[1:last], status: &buffers[last][0]}
	r.Flush = r.op == opFlush
	if r.op == opRead || r.op == opWrite {
		r.Write, r.Offset = r.op == opWrite, int64(le.Uint64(header[8:]))*sectorSize
		for _, b := range r.data {
			r.Length += int64(len(b))
		}
	}
	return r
}

// serveQueue takes the kernel's requests after each kick, until the session ends.
func (s *session) serveQueue(kick *os.File) {
	for count := make([]byte, 8); ; {
		if _, err := kick.Read(count); err != nil {
			return
		}
		answered := false
		for head, buffers := s.queue.next(s.memory); buffers != nil; head, buffers = s.queue.next(s.memory) {
			answered = s.begin(parseRequest(head, buffers)) || answered
		}
		if answered {
			s.queue.interrupt()
		}
	}
}

// begin carries a request out or holds it back, and reports whether it is answered.
func (s *session) begin(r *request) (answered bool) {
	if r.op == opSerial { // no fault touches it: a kernel keeps a SCSI disk's identity in memory
		clear(r.data[0])
		copy(r.data[0], s.disk.serial)
		*r.status = statusOK
		s.queue.answer(r.head, len(r.data[0])+1)
		return true
	}
	hold, resumed := s.disk.holdFor(r), s.disk.pause()
	if hold == 0 && resumed == nil {
		s.finish(r)
		return true
	}
	s.workers.Go(func() {
		if resumed != nil {
			select {
			case <-resumed:
			case <-s.ending:
				return
			}
		}
		select {
		case <-time.After(hold):
			s.finish(r)
			s.queue.interrupt()
		case <-s.ending:
		}
	})
	return false
}

func (s *session) finish(r *request) {
	filled := 1
	*r.status = statusOK
	if err := s.disk.carryOut(r); err != nil {
		*r.status = statusFailed
	} else if r.op == opRead {
		filled += int(r.Length)
	}
	s.queue.answer(r.head, filled)
}

func (d *Disk) carryOut(r *request) error {
	d.access.RLock()
	defer d.access.RUnlock()
	if d.failing || d.takeFailure(r.IO) || d.bad.fails(d.file, r.IO) {
		return unix.EIO
	}
	switch r.op {
	case opRead:
		d.bytesRead.Add(r.Length)
		return d.transfer(unix.Preadv, r)
	case opWrite:
		d.history.noteWrite(r.Offset, r.Length)
		return d.cache.change(r.Offset, r.Length, func() error { return d.transfer(unix.Pwritev, r) })
	case opDiscard:
		from, length := int64(le.Uint64(r.data[0]))*sectorSize, int64(le.Uint32(r.data[0][8:]))*sectorSize
		d.history.noteDiscard(from, length)
		return d.cache.change(from, length, func() error {
			return unix.Fallocate(int(d.file.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, from, length)
		})
	case opFlush:
		d.cache.Flush()
		return nil
	}
	return errors.ErrUnsupported
}

func (d *Disk) transfer(call func(fd int, buffers [][]byte, offset int64) (int, error), r *request) error {
	n, err := call(int(d.file.Fd()), r.data, r.Offset)
	if err == nil && int64(n) != r.Length {
		err = io.ErrUnexpectedEOF
	}
	return err
}
