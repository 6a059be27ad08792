package guard

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// maxMessage bounds a message between daemon and guard, bytes. Each is one packet.
const maxMessage = 64 << 10

// maxDescriptors bounds the descriptors in a message.
const maxDescriptors = 2

// The operations that a daemon requests.
const (
	opAdd       = "add" // with a mount's descriptor
	opRemove    = "remove"
	opArm       = "nudge" // a deadline was set where there was none
	opDisarm    = "disarm"
	opWatch     = "watch" // with a device's path and the offset of the daemon's mark
	opForget    = "forget"
	opAddLeg    = "add-leg" // with the leg's path, the gate process's pidfd and the leg's socket
	opRemoveLeg = "remove-leg"
	opServe     = "serve" // with credentials
	opClose     = "close" // the daemon exits cleanly
)

// daemonRequest is a message from the daemon to the guard. At most one is outstanding.
type daemonRequest struct {
	Op          string
	Volume      string        `json:",omitempty"`
	Path        string        `json:",omitempty"`
	Lock        int64         `json:",omitempty"`
	Leg         uint64        `json:",omitempty"`
	Seen        time.Duration `json:",omitempty"` // the deadline to clear
	Credentials *Credentials  `json:",omitempty"`
}

// guardReply answers a request. The guard also sends one at its start, with its Report.
type guardReply struct {
	Error  string `json:",omitempty"`
	Report Report
}

// send sends one packet with duplicates of fds.
func send(sock int, message any, fds ...int) error {
	packet, err := json.Marshal(message)
	if err != nil {
		return err
	}
	if len(packet) > maxMessage {
		return fmt.Errorf("message of %d bytes: %w", len(packet), unix.EMSGSIZE)
	}
	var rights []byte
	if len(fds) > 0 {
		rights = unix.UnixRights(fds...)
	}
	return retryEINTR(func() error { return unix.Sendmsg(sock, packet, rights, nil, unix.MSG_NOSIGNAL) })
}

// packets holds receive buffers. The guard does not collect garbage below its heapLimit.
var packets = sync.Pool{New: func() any { return new([maxMessage + 1]byte) }}

// receive reads one packet and returns its descriptors. It returns io.EOF if the other side
// has closed the socket.
func receive(sock int, message any) (descriptors, error) {
	packet := packets.Get().(*[maxMessage + 1]byte) //nolint:errcheck // New makes nothing else
	defer packets.Put(packet)
	rights := make([]byte, unix.CmsgSpace(4*maxDescriptors))
	var n, rn int
	err := retryEINTR(func() (err error) {
		n, rn, _, _, err = unix.Recvmsg(sock, packet[:], rights, unix.MSG_CMSG_CLOEXEC)
		return err
	})
	if err != nil {
		return nil, err
	}
	if n == 0 {
		return nil, io.EOF
	}
	fds := parseRights(rights[:rn])
	if err := json.Unmarshal(packet[:n], message); err != nil {
		return nil, errors.Join(fmt.Errorf("malformed message: %w", err), fds.close())
	}
	return fds, nil
}

// descriptors are the descriptors that came with a message.
type descriptors []int

func parseRights(rights []byte) descriptors {
	messages, err := unix.ParseSocketControlMessage(rights)
	if err != nil || len(messages) == 0 {
		return nil
	}
	fds, _ := unix.ParseUnixRights(&messages[0]) // a request without its descriptors is refused
	return fds
}

func (fds descriptors) close() (err error) {
	for _, fd := range fds {
		err = errors.Join(err, unix.Close(fd))
	}
	return err
}

func retryEINTR(call func() error) error {
	for {
		if err := call(); !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}
