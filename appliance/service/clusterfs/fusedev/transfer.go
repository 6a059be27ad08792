package fusedev

import (
	"unsafe"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// Transfer is a read or write of a file that is served on the lane. Offset and Length are in bytes.
type Transfer struct {
	Lane   int // see Lane.Index
	Write  bool
	File   uint64 // the handle that Open returned
	Offset int64
	Length int    // as requested
	Flags  uint32 // of a write: the open flags, including O_DSYNC
	Data   []byte // of a write: the payload; valid during Begin

	Buf   []byte // set by Begin, valid until End; the data of a read, which may be short
	Owner any    // for Begin's use

	// Done must be called on the lane when the I/O has completed.
	Done func(error)

	reader *laneReader
	cost   int // part of the reader's load
	reply  struct {
		fuse.OutHeader
		fuse.WriteOut
	}
	iov [2]unix.Iovec
}

func newTransfer(r *laneReader) *Transfer {
	t := &Transfer{Lane: r.lane.Index(), reader: r}
	t.Done = t.complete
	return t
}

// startTransfer starts a request of n bytes on the lane. It returns false if the file system must
// serve it.
func (r *laneReader) startTransfer(in *fuse.InHeader, n int) bool {
	s, last := r.server, len(r.free)-1
	if last < 0 || n < headSize || in.TotalExtlen != 0 {
		return false
	}
	t := r.free[last]
	if !t.parse(in, n-headSize) {
		return false
	}
	t.cost = costOf(t.Length)
	if !r.hasRoom(t.cost) {
		return false
	}
	r.free = r.free[:last]
	r.addLoad(t.cost)
	if !s.o.Files.Begin(t) {
		r.release(t, t.cost)
		return false
	}
	return true
}

// parse decodes the request, which has rest bytes after its head.
func (t *Transfer) parse(in *fuse.InHeader, rest int) bool {
	t.reply.Unique, t.Write = in.Unique, in.Opcode == opWrite
	if t.Write {
		w := (*fuse.WriteIn)(unsafe.Pointer(in))
		t.File, t.Offset, t.Length, t.Flags = w.Fh, int64(w.Offset), int(w.Size), w.Flags
		t.Data = t.reader.body[:rest]
	} else {
		r := (*fuse.ReadIn)(unsafe.Pointer(in))
		t.File, t.Offset, t.Length, t.Flags = r.Fh, int64(r.Offset), int(r.Size), r.Flags
		t.Data = nil
	}
	return t.Offset >= 0 && (!t.Write || t.Length == rest)
}

// complete replies to the request and frees its slot.
func (t *Transfer) complete(err error) {
	r, s, idle := t.reader, t.reader.server, t
	if err == nil {
		s.logReplyError(t.sendReply(0))
		_ = s.o.Files.End(t, nil)
	} else {
		idle = newTransfer(r) // replaces t, which the goroutine now owns
		s.workers.Go(func() { s.logReplyError(t.fail(err)) })
	}
	r.release(idle, t.cost)
	r.finishIfIdle()
}

func (t *Transfer) fail(err error) error {
	return t.sendReply(int32(t.reader.server.o.Files.End(t, err)))
}

// sendReply sends the data read, the count written, or an errno.
func (t *Transfer) sendReply(errno int32) error {
	a := &t.reply
	t.iov[0].Base = (*byte)(unsafe.Pointer(a))
	head, data := outSize, []byte(nil)
	switch {
	case errno != 0:
	case t.Write:
		head = int(unsafe.Sizeof(*a))
		a.Size = uint32(t.Length)
	default:
		data = t.Buf
	}
	t.iov[0].SetLen(head)
	t.iov[1].Base = unsafe.SliceData(data)
	t.iov[1].SetLen(len(data))
	a.Status, a.Length = -errno, uint32(head+len(data))
	return write(t.reader.server.o.FD, t.iov[:])
}

// release ends a transfer of the given cost, and puts t on the free list.
func (r *laneReader) release(t *Transfer, cost int) {
	t.Data, t.Buf, t.Owner = nil, nil, nil
	r.addLoad(-cost)
	r.free = append(r.free, t)
}
