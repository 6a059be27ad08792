package heartbeat

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"lunar/netft/detector"
)

const (
	// receiveBuffer queues datagrams while this process does not run. The kernel charges about 1.5
	// KiB per heartbeat, so 5,000 fit.
	receiveBuffer = 8 << 20
	// sendBuffer holds the heartbeats and probes that wait for the neighbour entries of dead peers, so
	// that those to the other peers are still sent.
	sendBuffer = 8 << 20
	// maxDatagram is the size of the read buffer, enough for the largest probe.
	maxDatagram = 64 << 10
	// maxDrain bounds the datagrams read from one socket per tick. It exceeds the socket's
	// capacity.
	maxDrain = 1 << 15
	// trafficClass is CS6, network control (RFC 2474), which switches with priority queues prefer.
	trafficClass = 0xc0
)

// udpSocket is bound to one interface, family and port.
type udpSocket struct {
	socketKey
	name      string
	network   uint16
	addresses []netip.Prefix // of the interface
	fd        int
}

// openSocket works in the network namespace of the calling thread.
func openSocket(at socketKey, name string, port uint16) (*udpSocket, error) {
	family := unix.AF_INET
	if at.family == detector.IPv6 {
		family = unix.AF_INET6
	}
	fd, err := unix.Socket(family, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("heartbeat: socket on %s: %w", name, os.NewSyscallError("socket", err))
	}
	s := &udpSocket{socketKey: at, name: name, fd: fd}
	if err := s.prepare(port); err != nil {
		return nil, errors.Join(fmt.Errorf("heartbeat: %v on %s, UDP port %d: %w", at.family, name, port, err), s.close())
	}
	return s, nil
}

func (s *udpSocket) prepare(port uint16) error {
	if err := unix.SetsockoptString(s.fd, unix.SOL_SOCKET, unix.SO_BINDTODEVICE, s.name); err != nil {
		return os.NewSyscallError("bind to device", err)
	}
	if err := unix.SetsockoptInt(s.fd, unix.SOL_SOCKET, unix.SO_TIMESTAMPNS, 1); err != nil {
		return os.NewSyscallError("ask for time stamps", err)
	}
	if unix.SetsockoptInt(s.fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, receiveBuffer) != nil {
		// capped by rmem_max
		_ = unix.SetsockoptInt(s.fd, unix.SOL_SOCKET, unix.SO_RCVBUF, receiveBuffer)
	}
	if unix.SetsockoptInt(s.fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, sendBuffer) != nil {
		_ = unix.SetsockoptInt(s.fd, unix.SOL_SOCKET, unix.SO_SNDBUF, sendBuffer) // capped by wmem_max
	}
	if s.family == detector.IPv4 {
		_ = unix.SetsockoptInt(s.fd, unix.IPPROTO_IP, unix.IP_TOS, trafficClass) // best effort
		_ = unix.SetsockoptInt(s.fd, unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_PROBE)
		_ = unix.SetsockoptInt(s.fd, unix.SOL_SOCKET, unix.SO_BROADCAST, 1)
		return os.NewSyscallError("bind", unix.Bind(s.fd, &unix.SockaddrInet4{Port: int(port)}))
	}
	if err := unix.SetsockoptInt(s.fd, unix.IPPROTO_IPV6, unix.IPV6_V6ONLY, 1); err != nil {
		return os.NewSyscallError("ask for IPv6 only", err)
	}
	_ = unix.SetsockoptInt(s.fd, unix.IPPROTO_IPV6, unix.IPV6_TCLASS, trafficClass)
	_ = unix.SetsockoptInt(s.fd, unix.IPPROTO_IPV6, unix.IPV6_MTU_DISCOVER, unix.IPV6_PMTUDISC_PROBE)
	_ = unix.SetsockoptInt(s.fd, unix.IPPROTO_IPV6, unix.IPV6_DONTFRAG, 1)
	return os.NewSyscallError("bind", unix.Bind(s.fd, &unix.SockaddrInet6{Port: int(port)}))
}

func (s *udpSocket) close() error { return os.NewSyscallError("close", unix.Close(s.fd)) }

func (s *udpSocket) send(b []byte, to unix.Sockaddr) error {
	return unix.Sendto(s.fd, b, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL, to)
}

// sendFrom is send with a given source, which must be an address of this machine.
func (s *udpSocket) sendFrom(b []byte, source netip.Addr, to unix.Sockaddr) error {
	var info []byte
	if source.Is4() {
		info = unix.PktInfo4(&unix.Inet4Pktinfo{Ifindex: int32(s.index), Spec_dst: source.As4()})
	} else {
		info = unix.PktInfo6(&unix.Inet6Pktinfo{Ifindex: uint32(s.index), Addr: source.As16()})
	}
	return unix.Sendmsg(s.fd, b, info, to, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
}

// receive reads a datagram and returns its length, its source and its arrival time in
// CLOCK_REALTIME, or 0 if that is unknown.
func (s *udpSocket) receive(b, oob []byte) (n int, from netip.Addr, arrived time.Duration, err error) {
	// unix.Recvmsg would also call getsockopt for each datagram.
	n, oobn, _, sender, err := syscall.Recvmsg(s.fd, b, oob, unix.MSG_DONTWAIT)
	if err != nil {
		return 0, from, 0, err
	}
	switch a := sender.(type) {
	case *syscall.SockaddrInet4:
		from = netip.AddrFrom4(a.Addr)
	case *syscall.SockaddrInet6:
		from = netip.AddrFrom16(a.Addr)
	}
	return n, from, stampOf(oob[:oobn]), nil
}

// stampOf parses SCM_TIMESTAMPNS, the only control message that is enabled.
func stampOf(oob []byte) time.Duration {
	header, data, _, err := unix.ParseOneSocketControlMessage(oob)
	if err != nil || header.Level != unix.SOL_SOCKET || header.Type != unix.SO_TIMESTAMPNS ||
		len(data) < int(unsafe.Sizeof(unix.Timespec{})) {
		return 0
	}
	ts := (*unix.Timespec)(unsafe.Pointer(&data[0]))
	return time.Duration(ts.Nano())
}

// socketPoller finds the sockets that have something to read, with one system call. It reuses its buffers.
type socketPoller struct {
	sockets []*udpSocket
	fds     []unix.PollFd
}

// readable returns those of all that have a datagram or an error queued. The result is valid until the next call.
func (p *socketPoller) readable(all map[socketKey]*udpSocket) []*udpSocket {
	p.sockets = p.sockets[:0]
	p.fds = p.fds[:0]
	for _, s := range all {
		p.sockets = append(p.sockets, s)
		p.fds = append(p.fds, unix.PollFd{Fd: int32(s.fd), Events: unix.POLLIN})
	}
	if _, err := unix.Poll(p.fds, 0); err != nil {
		return p.sockets // reading an empty socket does no harm
	}
	ready := p.sockets[:0]
	for i, s := range p.sockets {
		if p.fds[i].Revents != 0 {
			ready = append(ready, s)
		}
	}
	return ready
}

// stampClock reads CLOCK_REALTIME, the clock of the datagrams' timestamps.
func stampClock() time.Duration {
	var ts unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_REALTIME, &ts) // every Linux has this clock
	return time.Duration(ts.Nano())
}
