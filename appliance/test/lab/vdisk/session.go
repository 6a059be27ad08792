package vdisk

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"

	"golang.org/x/sys/unix"
)

var le = binary.LittleEndian

// The requests of vhost-user that user-mode Linux sends.
const (
	getFeatures         = 1
	setFeatures         = 2
	setOwner            = 3
	setMemoryTable      = 5
	setRingSize         = 8
	setRingAddresses    = 9
	setRingBase         = 10
	setRingKick         = 12
	setRingCall         = 13
	getProtocolFeatures = 15
	setProtocolFeatures = 16
	setRingEnable       = 18
	setBackendChannel   = 21
	getConfig           = 24
)

const (
	headerSize = 12
	replyFlags = 1 | 1<<2 // version 1, a reply
	maxFiles   = 8        // in one message

	// User-mode Linux gives a device its interrupt only together with the backend's channel.
	protocolFeatures    = 1<<5 | 1<<9 // that channel; the configuration space
	hasProtocolFeatures = 1 << 30
)

// session is the connection of one kernel, from its boot to its end.
type session struct {
	disk   *Disk
	conn   *net.UnixConn
	memory memory
	queue  queue
	files  []*os.File // all that the kernel has sent

	workers sync.WaitGroup // the queue's reader, and each I/O that is held back
	ending  chan struct{}  // closed to end them
	ended   chan struct{}  // closed when they have
}

type message struct {
	request uint32
	body    []byte
	files   []*os.File
}

func newSession(d *Disk, conn *net.UnixConn) *session {
	return &session{disk: d, conn: conn, ending: make(chan struct{}), ended: make(chan struct{})}
}

// run answers the kernel until the connection ends.
func (s *session) run() error {
	defer s.end()
	for {
		m, connected := s.receive()
		if !connected {
			return nil
		}
		reply, err := s.handle(m)
		if err != nil {
			return fmt.Errorf("virtual disk: request %d: %w", m.request, err)
		}
		if reply != nil {
			header := le.AppendUint32(le.AppendUint32(le.AppendUint32(nil, m.request), replyFlags), uint32(len(reply)))
			_, _ = s.conn.Write(append(header, reply...)) // the next read sees a connection's end
		}
	}
}

func (s *session) end() {
	close(s.ending)
	_ = s.conn.Close()
	for _, f := range s.files {
		_ = f.Close()
	}
	s.workers.Wait()
	s.memory.unmap()
	close(s.ended)
}

func (s *session) receive() (m message, connected bool) {
	header, control := make([]byte, headerSize), make([]byte, unix.CmsgSpace(4*maxFiles))
	n, controlLength, _, _, err := s.conn.ReadMsgUnix(header, control)
	if err != nil || n != headerSize {
		return m, false
	}
	parts, _ := unix.ParseSocketControlMessage(control[:controlLength])
	for i := range parts {
		fds, _ := unix.ParseUnixRights(&parts[i])
		for _, fd := range fds {
			_ = unix.SetNonblock(fd, true) // so that Close ends a Read
			m.files = append(m.files, os.NewFile(uintptr(fd), "vhost-user"))
		}
	}
	s.files = append(s.files, m.files...)
	m.request, m.body = le.Uint32(header), make([]byte, le.Uint32(header[8:]))
	_, err = io.ReadFull(s.conn, m.body)
	return m, err == nil
}

// handle returns the reply's body, or nil if the request has no reply.
func (s *session) handle(m message) (reply []byte, err error) {
	switch m.request {
	case getFeatures:
		return le.AppendUint64(nil, s.disk.features()|hasProtocolFeatures), nil
	case getProtocolFeatures:
		return le.AppendUint64(nil, protocolFeatures), nil
	case getConfig:
		const fields = 12 // offset, size and flags
		copy(m.body[fields:], s.disk.configuration()[le.Uint32(m.body):])
		return m.body, nil
	case setMemoryTable:
		s.memory, err = mapMemory(m.body, m.files)
	case setRingSize:
		s.queue.size = uint16(le.Uint32(m.body[4:]))
	case setRingAddresses:
		s.queue.place(s.memory, le.Uint64(m.body[8:]), le.Uint64(m.body[24:]), le.Uint64(m.body[16:]))
	case setRingCall:
		s.queue.call = m.files[0]
	case setRingKick:
		s.workers.Go(func() { s.serveQueue(m.files[0]) })
	case setOwner, setFeatures, setProtocolFeatures, setRingBase, setRingEnable, setBackendChannel:
	default:
		err = errors.ErrUnsupported
	}
	return nil, err
}
