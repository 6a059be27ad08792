package guard

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// maxMessage bounds a message between daemon and guard, bytes. Each is one packet.
const maxMessage = 64 << 10

// The operations that a daemon requests.
const (
	opAdd    = "add" // with a mount's descriptor
	opRemove = "remove"
	opArm    = "nudge" // a deadline was set where there was none
	opDisarm = "disarm"
	opWatch  = "watch" // with a device's path and the offset of the daemon's mark
	opForget = "forget"
	opServe  = "serve" // with credentials
	opClose  = "close" // the daemon exits cleanly
)

// daemonRequest is a message from the daemon to the guard. At most one is outstanding.
type daemonRequest struct {
	Op          string
	Volume      string        `json:",omitempty"`
	Path        string        `json:",omitempty"`
	Lock        int64         `json:",omitempty"`
	Seen        time.Duration `json:",omitempty"` // the deadline to clear
	Credentials *Credentials  `json:",omitempty"`
}

// guardReply answers a request. The guard also sends one at its start, with its Report.
type guardReply struct {
	Error  string `json:",omitempty"`
	Report Report
}

// send sends one packet, with a descriptor unless fd is -1.
func send(sock int, message any, fd int) error {
	packet, err := json.Marshal(message)
	if err != nil {
		return err
	}
	if len(packet) > maxMessage {
		return fmt.Errorf("message of %d bytes: %w", len(packet), unix.EMSGSIZE)
	}
	var rights []byte
	if fd >= 0 {
		rights = unix.UnixRights(fd)
	}
	return retryEINTR(func() error { return unix.Sendmsg(sock, packet, rights, nil, unix.MSG_NOSIGNAL) })
}

// packets holds receive buffers. The guard does not collect garbage below its heapLimit.
var packets = sync.Pool{New: func() any { return new([maxMessage + 1]byte) }}

// receive reads one packet and returns its descriptor, if any. It returns io.EOF if the other side
// has closed the socket.
func receive(sock int, message any) (*os.File, error) {
	packet := packets.Get().(*[maxMessage + 1]byte) //nolint:errcheck // New makes nothing else
	defer packets.Put(packet)
	rights := make([]byte, unix.CmsgSpace(4))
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
	f := descriptor(rights[:rn])
	if err := json.Unmarshal(packet[:n], message); err != nil {
		return nil, errors.Join(fmt.Errorf("malformed message: %w", err), closeFile(f))
	}
	return f, nil
}

func descriptor(rights []byte) *os.File {
	messages, err := unix.ParseSocketControlMessage(rights)
	if err != nil || len(messages) == 0 {
		return nil
	}
	fds, err := unix.ParseUnixRights(&messages[0])
	if err != nil || len(fds) == 0 {
		return nil
	}
	return os.NewFile(uintptr(fds[0]), "mount")
}

func closeFile(f *os.File) error {
	if f == nil {
		return nil
	}
	return f.Close()
}

func retryEINTR(call func() error) error {
	for {
		if err := call(); !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}
