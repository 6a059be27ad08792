package uring

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// minZeroCopy is the size in bytes of the shortest vector that is sent without a copy. Below it,
// the two system calls cost as much as the copy.
const minZeroCopy = 32 << 10

// Pages is the zero-copy pool of one socket; see Socket.Pages. It belongs to the ring's thread.
type Pages struct {
	*Pool
	socket   *Socket
	bufIndex uint16 // in the ring's buffer table, or noBufIndex
	closed   bool   // guarded by socketPools.mu
	sends    *sendLog
}

// sendLog says which buffers of a Pages may be in the send queue. Positions count the bytes of the socket's stream.
type sendLog struct {
	sentUntil    []int64  // by a buffer's first page: where its last send ends
	acknowledged int64    // by TCP, when last asked
	queued       [][]byte // put back, but perhaps still in the send queue
}

const (
	// maxRegisteredPages is the number of entries that a ring's buffer table reserves for Pages.
	// I/O to further pools costs more.
	maxRegisteredPages = 32
	noBufIndex         = 1<<16 - 1
)

// newBufIndexes returns the reserved indexes of the buffer table, which start at first.
func newBufIndexes(first int) (free []uint16) {
	for i := range maxRegisteredPages {
		free = append(free, uint16(first+i))
	}
	return free
}

// register adds p to the ring and, if possible, to its buffer table.
func (r *Ring) register(p *Pages) {
	p.bufIndex = noBufIndex
	if n := len(r.bufIndexes) - 1; n >= 0 && r.registered && r.sys.UpdateBuffer(int(r.bufIndexes[n]), p.usable()) == nil {
		p.bufIndex, r.bufIndexes = r.bufIndexes[n], r.bufIndexes[:n]
	}
	r.pages = append(r.pages, p)
}

func (r *Ring) unregister(p *Pages) {
	i := slices.Index(r.pages, p)
	if i < 0 {
		return
	}
	r.pages = slices.Delete(r.pages, i, i+1)
	if p.bufIndex != noBufIndex && r.sys.UpdateBuffer(int(p.bufIndex), nil) == nil {
		r.bufIndexes = append(r.bufIndexes, p.bufIndex)
	}
}

// Pages maps a pool of size bytes, a multiple of 1 MiB, for this socket alone. A socket has one
// such pool at a time. The memory is allocated and locked at once, for I/O on this ring.
//
// Send does not copy large buffers of the pool. The network stack references their pages until the
// peer has read them, which is later than done, and a write to such a buffer changes what the peer
// reads. Only the peer's protocol shows when it has read them, and a peer may lie. So Get returns no
// buffer that is still in the send queue. A peer on this machine can refer to pages that TCP has
// acknowledged, so the pool must still hold only data that is meant for this peer.
func (s *Socket) Pages(size int64) (*Pages, error) {
	switch {
	case s.closing:
		return nil, &SocketError{Operation: "map pages", Kind: ErrClosed, Errno: unix.EBADF}
	case s.pages != nil || size < slabSize || size%slabSize != 0:
		return nil, &SocketError{Operation: "map pages", Kind: ErrInvalid, Errno: unix.EINVAL}
	}
	if err := s.ring.pipe.open(); err != nil {
		return nil, fmt.Errorf("uring: a pipe of %d bytes: %w", MaxBuffer, err)
	}
	pool, err := newPool(size)
	if err != nil {
		return nil, err
	}
	s.pages = &Pages{Pool: pool, socket: s, sends: &sendLog{sentUntil: make([]int64, size/PageSize)}}
	s.ring.engine.socketPools.add(s.pages)
	s.ring.register(s.pages)
	return s.pages, nil
}

// noteSend notes that b, if it is part of the pool, is sent up to the position end.
func (p *Pages) noteSend(b []byte, end int64) {
	if off, ok := p.chunk(b); ok {
		p.sends.sentUntil[off/PageSize] = end
	}
}

// Put is Pool.Put, but keeps a buffer until TCP has acknowledged it. A read may fill a buffer with the blocks of
// another image before it is rejected and repeated, and a peer that withholds its window would then receive those.
func (p Pages) Put(b []byte) {
	if off, ok := p.chunk(b); ok && p.sends.sentUntil[off/PageSize] > p.sends.acknowledged {
		p.sends.queued = append(p.sends.queued, b)
		return
	}
	p.Pool.Put(b)
}

// Get is Pool.Get, after it has freed the buffers that have left the send queue.
func (p Pages) Get(n int) []byte {
	if len(p.sends.queued) > 0 && !p.socket.closing {
		p.sends.acknowledged = max(p.sends.acknowledged, p.socket.acknowledged())
		queued := p.sends.queued
		p.sends.queued = queued[:0]
		for _, b := range queued {
			p.Put(b)
		}
	}
	return p.Pool.Get(n)
}

// acknowledged returns a position before which the send queue has nothing. The system call is raw because it never
// blocks.
func (s *Socket) acknowledged() int64 {
	var left int32
	if _, _, e := syscall.RawSyscall(unix.SYS_IOCTL, uintptr(s.fd), unix.SIOCOUTQ, uintptr(unsafe.Pointer(&left))); e != 0 {
		return 0
	}
	return s.tx.accepted - int64(left)
}

// Close unmaps the pool even if buffers are still allocated. Pages that the network stack
// references keep their content until they are sent. If the kernel holds a buffer (Op.Held), the
// pool stays mapped until that is released.
func (p *Pages) Close() error {
	if p.socket.pages == p {
		p.socket.pages = nil
	}
	p.socket.ring.unregister(p)
	return p.socket.ring.engine.socketPools.close(p)
}

// socketPools tracks the Pages that are mapped.
type socketPools struct {
	mu  sync.Mutex // guards all and Pages.closed
	all []*Pages
}

func (l *socketPools) add(p *Pages) {
	l.mu.Lock()
	l.all = append(l.all, p)
	l.mu.Unlock()
}

// close marks p as closed and unmaps it, unless the kernel holds one of its buffers.
func (l *socketPools) close(p *Pages) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	p.closed = true
	return l.unmapIfIdle(p)
}

// unmapIfIdle unmaps p if it is closed and has no pinned buffer. The caller holds l.mu.
func (l *socketPools) unmapIfIdle(p *Pages) error {
	i := slices.Index(l.all, p)
	if i < 0 || !p.closed || p.held.count.Load() != 0 {
		return nil
	}
	l.all = slices.Delete(l.all, i, i+1)
	// A session's last buffers are never acknowledged, so no Put will follow for them.
	return errors.Join(p.Pool.close(), p.unmap())
}

// pin calls Pool.pin on the pool that contains b.
func (e *Engine) pin(b []byte) {
	e.socketPools.mu.Lock()
	defer e.socketPools.mu.Unlock()
	pool, _ := e.poolOf(b)
	pool.pin(b)
}

// unpin calls Pool.unpin on the pool that contains b.
func (e *Engine) unpin(b []byte) {
	e.socketPools.mu.Lock()
	defer e.socketPools.mu.Unlock()
	pool, pages := e.poolOf(b)
	pool.unpin(b)
	if pages != nil {
		_ = e.socketPools.unmapIfIdle(pages) // unmapping our own mapping does not fail
	}
}

// poolOf returns the socket pool that contains b, or else the engine's pool. The caller holds
// e.socketPools.mu.
func (e *Engine) poolOf(b []byte) (*Pool, *Pages) {
	for _, p := range e.socketPools.all {
		if _, ok := p.region(b); ok {
			return p.Pool, p
		}
	}
	return e.pool, nil
}

// splicePipe carries pages into a socket. It is empty between sends.
type splicePipe struct{ read, write int }

// open creates the pipe, with room for MaxBuffer bytes, unless it exists.
func (p *splicePipe) open() error {
	if p.write != 0 {
		return nil
	}
	var fds [2]int
	if err := unix.Pipe2(fds[:], unix.O_CLOEXEC); err != nil {
		return err
	}
	p.read, p.write = fds[0], fds[1]
	if _, err := unix.FcntlInt(uintptr(p.write), unix.F_SETPIPE_SZ, MaxBuffer); err != nil {
		p.close()
		return err
	}
	return nil
}

func (p *splicePipe) close() {
	if p.write != 0 {
		_, _ = unix.Close(p.read), unix.Close(p.write)
		p.read, p.write = 0, 0
	}
}

// splice passes the pages of v to a non-blocking socket. It returns the number of bytes or a
// negative errno. The system calls are raw because they never block.
func (p *splicePipe) splice(fd int32, v *unix.Iovec, more bool) int32 {
	n, _, e := syscall.RawSyscall6(unix.SYS_VMSPLICE, uintptr(p.write), uintptr(unsafe.Pointer(v)), 1, unix.SPLICE_F_NONBLOCK, 0, 0)
	if e != 0 {
		return -int32(unix.EAGAIN) // falls back to a copying send on the ring
	}
	flags := uintptr(0)
	if more || uint64(n) < v.Len {
		flags = unix.SPLICE_F_MORE
	}
	sent, _, e := syscall.RawSyscall6(unix.SYS_SPLICE, uintptr(p.read), 0, uintptr(fd), 0, n, flags)
	if e != 0 || sent < n {
		p.close() // drops the unsent pages
		_ = p.open()
	}
	if e != 0 {
		return -int32(e)
	}
	return int32(sent)
}

// isZeroCopy reports whether v is sent without a copy.
func (x *socketSender) isZeroCopy(v *unix.Iovec) bool {
	if v.Len < minZeroCopy || x.socket.ring.pipe.write == 0 {
		return false
	}
	_, ok := x.socket.pages.region(unsafe.Slice(v.Base, v.Len))
	return ok
}

// trySendPages is trySend for a socket with Pages. Vectors that do not qualify for zero-copy are
// copied, in as few calls as possible.
func (x *socketSender) trySendPages() int32 {
	if n, _ := x.nextRun(x.iov); n == len(x.iov) && !x.isZeroCopy(&x.iov[0]) {
		return x.sendCopy(x.iov, 0)
	}
	x.socket.setFlags(unix.O_RDWR | unix.O_NONBLOCK) // the only way to keep splice(2) from blocking
	defer x.socket.setFlags(unix.O_RDWR)             // io_uring needs blocking mode to wait
	if len(x.iov) > 2 {                              // more than a header and its data
		x.socket.cork(1)
		defer x.socket.cork(0)
	}
	sent := int32(0)
	for left := x.iov; len(left) > 0; {
		n, want := x.nextRun(left)
		got := x.sendRun(left[:n], n < len(left))
		if got < 0 && sent == 0 {
			return got
		}
		if sent += max(got, 0); uint64(max(got, 0)) < want {
			break
		}
		left = left[n:]
	}
	return sent
}

// sendRun sends vectors that nextRun selected; more says that others follow. It returns the number
// of bytes or a negative errno.
func (x *socketSender) sendRun(v []unix.Iovec, more bool) int32 {
	switch {
	case x.isZeroCopy(&v[0]):
		return x.socket.ring.pipe.splice(x.socket.fd, &v[0], more)
	case more:
		return x.sendCopy(v, unix.MSG_MORE)
	}
	return x.sendCopy(v, 0)
}

// nextRun returns how many leading vectors one system call can send, and their size.
func (x *socketSender) nextRun(left []unix.Iovec) (n int, bytes uint64) {
	if x.isZeroCopy(&left[0]) {
		return 1, left[0].Len
	}
	for n < len(left) && !x.isZeroCopy(&left[n]) {
		bytes += left[n].Len
		n++
	}
	return n, bytes
}

func (s *Socket) setFlags(flags uintptr) {
	//nolint:dogsled // it cannot fail on an open socket
	_, _, _ = syscall.RawSyscall(unix.SYS_FCNTL, uintptr(s.fd), unix.F_SETFL, flags)
}

// cork sets TCP_CORK. MSG_MORE alone does not keep segments full: an acknowledgement that arrives
// between two calls sends what is queued.
func (s *Socket) cork(on int32) {
	//nolint:dogsled // it fails only where the socket is not TCP, and has no segments
	_, _, _ = syscall.RawSyscall6(unix.SYS_SETSOCKOPT, uintptr(s.fd), unix.IPPROTO_TCP, unix.TCP_CORK,
		uintptr(unsafe.Pointer(&on)), unsafe.Sizeof(on), 0)
}
