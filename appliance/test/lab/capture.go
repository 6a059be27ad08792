package lab

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"

	"golang.org/x/sys/unix"
)

// Traffic is what a host has sent and received on one network.
type Traffic struct {
	Bytes   int64
	Showing int // frames that contain the text
}

// Capture watches the host's cable to a network while during runs, and searches each frame for a text. It misses
// frames if it falls more than 64 MiB behind.
func (h *Host) Capture(n *Network, text []byte, during func()) (Traffic, error) {
	cable, err := openCable(h.links[n])
	if err != nil {
		return Traffic{}, fmt.Errorf("capture on %s: %w", h.links[n], err)
	}
	defer cable.Close() //nolint:errcheck // it is only read
	during()
	var traffic Traffic
	for frame := make([]byte, 128<<10); ; {
		length, _, err := unix.Recvfrom(int(cable.Fd()), frame, unix.MSG_DONTWAIT)
		if errors.Is(err, unix.EAGAIN) {
			return traffic, nil
		}
		if err != nil {
			return traffic, err
		}
		traffic.Bytes += int64(length)
		if bytes.Contains(frame[:length], text) {
			traffic.Showing++
		}
	}
}

// openCable returns a socket that queues all frames of one of the lab's interfaces.
func openCable(name string) (*os.File, error) {
	device, err := net.InterfaceByName(name)
	if err != nil {
		return nil, err
	}
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0) // it receives nothing until it is bound
	if err != nil {
		return nil, err
	}
	socket := os.NewFile(uintptr(fd), name)
	if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 64<<20); err != nil {
		return nil, errors.Join(err, socket.Close())
	}
	all := binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, unix.ETH_P_ALL))
	if err := unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: all, Ifindex: device.Index}); err != nil {
		return nil, errors.Join(err, socket.Close())
	}
	return socket, nil
}
