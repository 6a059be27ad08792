package link

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
)

// The handshake is one frame in each direction: a magic number, a 16-bit version, a 16-bit length, and a body of that
// length. Every version keeps this frame and the form of a refusal, so that each side can explain a mismatch. Fields
// may be appended to a body without a new version, because a parser ignores what follows the fields it knows.
//
//	hello:   term (8 bytes), length (1) and name of the volume, length (1) and name of the copy
//	refusal: reason (1, not 0), message
//	welcome: 0 (1), size (8), logical sector (4), physical sector (4)
const (
	magic      = "LUNARCPY"
	version    = 1
	frameSize  = len(magic) + 4
	maxBody    = 1024
	maxName    = 255
	minSector  = 512
	maxSector  = 1 << 20
	welcomeLen = 17
)

var be = binary.BigEndian

// errProtocol means that the other side does not keep to the protocol.
var errProtocol = errors.New("protocol violation")

// Hello asks for a session.
type Hello struct {
	Volume, Copy string
	Term         uint64
}

// Reason says why a session was refused.
type Reason uint8

// The reasons. Their values are on the wire.
const (
	WrongVersion Reason = 1 // the two sides have no protocol version in common
	UnknownCopy  Reason = 2 // the node has no such copy of that volume
	StaleTerm    Reason = 3 // the database names another term
	WrongCaller  Reason = 4 // the caller is not the term's coordinator
	Unavailable  Reason = 5 // the database or the disk does not answer; another attempt may succeed
)

// Refusal is the error for a session that was not admitted.
type Refusal struct {
	Reason  Reason
	Message string
}

// Refuse returns a Refusal with a formatted message.
func Refuse(reason Reason, format string, args ...any) error {
	return &Refusal{Reason: reason, Message: fmt.Sprintf(format, args...)}
}

// RefusalOf returns the Refusal in err. Any other error becomes a Refusal for Unavailable.
func RefusalOf(err error) *Refusal {
	if refusal, ok := errors.AsType[*Refusal](err); ok {
		return refusal
	}
	return &Refusal{Reason: Unavailable, Message: err.Error()}
}

func (r *Refusal) Error() string { return "session refused: " + r.Message }

func writeFrame(w io.Writer, body []byte) error {
	frame := be.AppendUint16([]byte(magic), version)
	frame = be.AppendUint16(frame, uint16(len(body)))
	_, err := w.Write(append(frame, body...))
	return err
}

func readFrame(r io.Reader) (itsVersion uint16, body []byte, err error) {
	head := make([]byte, frameSize)
	if _, err := io.ReadFull(r, head); err != nil {
		return 0, nil, err
	}
	length := be.Uint16(head[len(magic)+2:])
	if string(head[:len(magic)]) != magic || length > maxBody {
		return 0, nil, fmt.Errorf("%w: the handshake begins with %q", errProtocol, head)
	}
	body = make([]byte, length)
	_, err = io.ReadFull(r, body)
	return be.Uint16(head[len(magic):]), body, err
}

func writeHello(w io.Writer, h Hello) error {
	body := be.AppendUint64(nil, h.Term)
	for _, name := range []string{h.Volume, h.Copy} {
		if len(name) > maxName {
			return fmt.Errorf("the name %q is longer than %d bytes", name, maxName)
		}
		body = append(body, byte(len(name)))
		body = append(body, name...)
	}
	return writeFrame(w, body)
}

func readHello(r io.Reader) (Hello, error) {
	itsVersion, body, err := readFrame(r)
	if err != nil {
		return Hello{}, err
	}
	if itsVersion != version {
		return Hello{}, Refuse(WrongVersion, "the copy server speaks version %d, not %d", version, itsVersion)
	}
	var names [2]string
	rest := body[min(8, len(body)):]
	for i := range names {
		if len(rest) == 0 || len(rest) <= int(rest[0]) {
			return Hello{}, fmt.Errorf("%w: a truncated hello", errProtocol)
		}
		end := 1 + int(rest[0])
		names[i] = string(rest[1:end])
		rest = rest[end:]
	}
	return Hello{Volume: names[0], Copy: names[1], Term: be.Uint64(body)}, nil
}

func writeRefusal(w io.Writer, r *Refusal) error {
	body := append([]byte{byte(r.Reason)}, r.Message...)
	return writeFrame(w, body[:min(len(body), maxBody)])
}

func writeWelcome(w io.Writer, d Disk) error {
	body := be.AppendUint64([]byte{0}, uint64(d.Size))
	body = be.AppendUint32(body, uint32(d.LogicalSector))
	body = be.AppendUint32(body, uint32(d.PhysicalSector))
	return writeFrame(w, body)
}

// readAnswer returns the disk of a welcome, or a refusal as its error.
func readAnswer(r io.Reader) (Disk, error) {
	itsVersion, body, err := readFrame(r)
	switch {
	case err != nil:
		return Disk{}, err
	case len(body) > 0 && body[0] != 0:
		return Disk{}, &Refusal{Reason: Reason(body[0]), Message: strings.ToValidUTF8(string(body[1:]), "?")}
	case itsVersion != version || len(body) < welcomeLen:
		return Disk{}, fmt.Errorf("%w: a welcome of version %d with %d bytes", errProtocol, itsVersion, len(body))
	}
	d := Disk{int64(be.Uint64(body[1:])), int64(be.Uint32(body[9:])), int64(be.Uint32(body[13:]))}
	if d.Size < 0 || !isSector(d.LogicalSector) || !isSector(d.PhysicalSector) {
		return Disk{}, fmt.Errorf("%w: an impossible disk %+v", errProtocol, d)
	}
	return d, nil
}

func isSector(n int64) bool { return n >= minSector && n <= maxSector && n&(n-1) == 0 }

// hangUp closes conn at once. A TLS connection's own Close would wait for a stalled peer to take its last record.
func hangUp(conn net.Conn) {
	if secure, ok := conn.(interface{ NetConn() net.Conn }); ok {
		conn = secure.NetConn()
	}
	_ = conn.Close()
}
