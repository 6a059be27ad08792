package mux

import (
	"encoding/binary"
	"errors"
	"fmt"

	"lunar/datapath/protocol"
)

// frameKind is the type of a frame.
type frameKind uint8

// The client sends the kinds up to kindUnmap, and the server answers each frame once.
const (
	kindOpen   frameKind = iota + 1 // the payload is the export name
	kindClose                       // cancels the stream's operations
	kindRead                        // of a range
	kindWrite                       // the payload is the data
	kindFlush                       // of the image
	kindUnmap                       // of a range
	kindOpened                      // answers kindOpen
	kindClosed                      // acknowledges kindClose at once, also while operations still run
	kindReply                       // the payload is the data of a read, or the message of an error
	kindDrain                       // never sent: a call that only waits until its stream is open
)

func (k frameKind) isChange() bool { return k == kindWrite || k == kindUnmap }

// The statuses beside those of nbd.StatusError. The request has had no effect.
const (
	statusBusy     = 1<<16 + iota // the server has reached a bound
	statusNoStream                // the server has ended the stream
)

const (
	headerSize = 48
	maxPayload = 1 << 20
	maxMessage = 4096 // bytes of an export name or an error message
	maxUnmap   = 1 << 30
	// maxStamp bounds a deadline to what a time.Duration holds.
	maxStamp = 1 << 42
)

// header begins each frame. Header and payload are encrypted separately, so that the payload can be decrypted straight
// into its buffer.
type header struct {
	kind     frameKind
	fua      bool
	status   uint32
	stream   uint64
	cookie   uint64
	off      int64
	length   uint32         // of the range
	payload  uint32         // bytes that follow
	deadline protocol.Stamp // of a change; 0 if the client does not know the server's clock
}

var be = binary.BigEndian

func (h *header) put(b *[headerSize]byte) {
	*b = [headerSize]byte{0: byte(h.kind)}
	if h.fua {
		b[1] = 1
	}
	be.PutUint32(b[4:], h.status)
	be.PutUint64(b[8:], h.stream)
	be.PutUint64(b[16:], h.cookie)
	be.PutUint64(b[24:], uint64(h.off))
	be.PutUint32(b[32:], h.length)
	be.PutUint32(b[36:], h.payload)
	be.PutUint64(b[40:], uint64(h.deadline))
}

func parseHeader(b *[headerSize]byte) (header, error) {
	h := header{
		kind: frameKind(b[0]), fua: b[1] == 1, status: be.Uint32(b[4:]), stream: be.Uint64(b[8:]), cookie: be.Uint64(b[16:]),
		off: int64(be.Uint64(b[24:])), length: be.Uint32(b[32:]), payload: be.Uint32(b[36:]),
		deadline: protocol.Stamp(be.Uint64(b[40:])),
	}
	if b[1] > 1 || b[2]|b[3] != 0 || h.off < 0 || h.deadline < -maxStamp || h.deadline > maxStamp || !h.hasValidSizes() {
		return header{}, violation("invalid header %x", b[:])
	}
	return h, nil
}

func (h *header) hasValidSizes() bool {
	switch h.kind {
	case kindOpen, kindOpened:
		return h.payload <= maxMessage
	case kindClose, kindClosed, kindFlush:
		return h.payload == 0 && h.length == 0
	case kindRead:
		return h.payload == 0 && h.length <= maxPayload
	case kindWrite:
		return h.payload == h.length && h.length <= maxPayload
	case kindUnmap:
		return h.payload == 0 && h.length <= maxUnmap
	case kindReply:
		return h.payload <= maxMessage || h.status == 0 && h.payload <= maxPayload
	default:
		return false
	}
}

// errProtocol ends a connection whose peer does not follow the protocol.
var errProtocol = errors.New("mux: protocol violation")

func violation(format string, args ...any) error {
	return fmt.Errorf("%w: %s", errProtocol, fmt.Sprintf(format, args...))
}

// minCost is the least that a request counts against a window or the server's memory, so both also bound the number
// of requests.
const minCost = 16 << 10

func costOf(bytes int) int64 { return int64(max(bytes, minCost)) }
