package nbd

import (
	"crypto/tls"
	"io"
	"net"
	"slices"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Header is the header of a request.
type Header struct {
	Flags, Command uint16
	Cookie, Offset uint64
	Length         uint32
}

// Transmission is a connection in the transmission phase with simple replies, for protocols that have a handshake of
// their own, or none like the kernel's client. One goroutine may read while another one sends. It allocates nothing
// per message.
type Transmission struct {
	conn   *bufferedConn
	in     [requestSize]byte
	heads  []byte
	pieces [][]byte

	// These serve TrySend. socket is nil unless the connection is a socket, or TLS on Coalesce on a socket.
	socket syscall.RawConn
	writev func(fd uintptr) bool
	vector []unix.Iovec
	taken  int // by the last writev
}

// Coalesce returns a connection to put beneath crypto/tls. A Transmission on that TLS connection then reads and writes
// many records in one system call.
func Coalesce(raw net.Conn) net.Conn { return newRecordBuffer(raw) }

// NewTransmission returns a Transmission on conn that sends at most batch messages at a time.
func NewTransmission(conn net.Conn, batch int) *Transmission {
	var records *recordBuffer
	if secure, ok := conn.(*tls.Conn); ok {
		if records, ok = secure.NetConn().(*recordBuffer); !ok {
			records = new(recordBuffer) // stays empty, but small pieces are still staged into full records
		}
	}
	t := &Transmission{
		conn:   newBufferedConn(conn, records),
		heads:  make([]byte, 0, batch*requestSize),
		pieces: make([][]byte, 0, 2*batch),
	}
	if records != nil {
		conn = records.Conn
	}
	if bare, ok := conn.(syscall.Conn); ok {
		t.socket, _ = bare.SyscallConn()
		t.writev = t.writeOnce
		t.vector = make([]unix.Iovec, 0, 2*batch)
	}
	return t
}

// HasRequest reports whether ReadRequest can return without waiting.
func (t *Transmission) HasRequest() bool { return t.HasPayload(requestSize) }

// HasReply reports whether ReadReply can return without waiting.
func (t *Transmission) HasReply() bool { return t.HasPayload(simpleSize) }

// HasPayload reports whether n bytes can be read without waiting for the peer to send more.
func (t *Transmission) HasPayload(n int) bool {
	missing := n - t.conn.r.Buffered()
	if records := t.conn.records; missing > 0 && records != nil && records.r != nil {
		return records.r.Buffered() >= missing+recordSlack
	}
	return missing <= 0
}

// recordSlack is more than TLS's own messages take after the handshake, so further encrypted bytes are data.
const recordSlack = 1024

// Await waits until a byte can be read.
func (t *Transmission) Await() error {
	_, err := t.conn.r.Peek(1)
	return err
}

// ReadRequest reads the header of a request.
func (t *Transmission) ReadRequest() (Header, error) {
	if err := t.ReadPayload(t.in[:]); err != nil {
		return Header{}, err
	}
	r, err := parseRequest(t.in[:])
	return Header{r.flags, r.command, r.cookie, r.off, r.length}, err
}

// ReadReply reads the header of a simple reply.
func (t *Transmission) ReadReply() (cookie uint64, errno Errno, err error) {
	if err := t.ReadPayload(t.in[:simpleSize]); err != nil {
		return 0, 0, err
	}
	if magic := be.Uint32(t.in[:]); magic != magicSimple {
		return 0, 0, violation("a reply begins with %#x", magic)
	}
	return be.Uint64(t.in[8:]), Errno(be.Uint32(t.in[4:])), nil
}

// ReadPayload fills p.
func (t *Transmission) ReadPayload(p []byte) error {
	_, err := io.ReadFull(t.conn.r, p)
	return err
}

// AddRequest adds a request to the batch. The payload must not change until Send has returned.
func (t *Transmission) AddRequest(h Header, payload []byte) {
	requestHeader{h.Flags, h.Command, h.Cookie, h.Offset, h.Length}.put(t.add(requestSize, payload))
}

// AddReply adds a simple reply to the batch. The payload must not change until Send has returned.
func (t *Transmission) AddReply(cookie uint64, errno Errno, payload []byte) {
	putSimple(t.add(simpleSize, payload), errno, cookie)
}

// add appends a message to the batch, and returns the room for its header.
func (t *Transmission) add(size int, payload []byte) []byte {
	start := len(t.heads)
	t.heads = t.heads[:start+size]
	t.pieces = append(t.pieces, t.heads[start:])
	if len(payload) > 0 {
		t.pieces = append(t.pieces, payload)
	}
	return t.heads[start:]
}

// Send writes the batch, in one system call if possible.
func (t *Transmission) Send() error {
	err := t.conn.send(t.pieces)
	t.heads, t.pieces = t.heads[:0], t.pieces[:0]
	return err
}

// TrySend writes as much of the batch as the socket takes at once, and reports whether that was all. If not, Send
// writes the rest, or reports the error. Under TLS it leaves a large batch to Send, so that it always returns soon.
func (t *Transmission) TrySend() bool {
	try := t.tryPlain
	if t.conn.records != nil {
		try = t.tryEncrypted
	}
	if t.socket == nil || !try() {
		return false
	}
	t.heads = t.heads[:0]
	return true
}

func (t *Transmission) tryPlain() bool {
	left, whole := t.writeSome(t.pieces...), 0
	for whole < len(t.pieces) && left >= len(t.pieces[whole]) {
		left -= len(t.pieces[whole])
		whole++
	}
	if t.pieces = slices.Delete(t.pieces, 0, whole); left > 0 {
		t.pieces[0] = t.pieces[0][left:]
	}
	return len(t.pieces) == 0
}

// tryEncrypted leaves the records that the socket does not take in the record buffer, which Send flushes.
func (t *Transmission) tryEncrypted() bool {
	size := 0
	for _, p := range t.pieces {
		size += len(p)
	}
	if size > stageSize || t.conn.encrypt(t.pieces) != nil { // crypto/tls repeats its error
		return false
	}
	t.pieces = t.pieces[:0]
	records := t.conn.records
	records.out = slices.Delete(records.out, 0, t.writeSome(records.out))
	return len(records.out) == 0
}

// writeSome returns the number of bytes that one call of writev(2) has taken.
func (t *Transmission) writeSome(pieces ...[]byte) int {
	t.vector = t.vector[:len(pieces)]
	for i, p := range pieces {
		t.vector[i].Base = unsafe.SliceData(p)
		t.vector[i].SetLen(len(p))
	}
	t.taken = 0
	_ = t.socket.Write(t.writev) // Send reports the error
	return t.taken
}

// writeOnce bypasses the scheduler, since the socket does not block.
func (t *Transmission) writeOnce(fd uintptr) bool {
	n, _, errno := unix.RawSyscall(unix.SYS_WRITEV, fd, uintptr(unsafe.Pointer(unsafe.SliceData(t.vector))),
		uintptr(len(t.vector)))
	if errno == 0 {
		t.taken = int(n)
	}
	return true
}
