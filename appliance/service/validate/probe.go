package validate

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/cluster/records"
	"lunar/appliance/node/peers"
	"lunar/netft/network"
)

// Limits of MTU probes.
const (
	echoLife   = 5 * time.Second        // lifetime of an echo socket
	probeWait  = 300 * time.Millisecond // for one answer
	probeTries = 3
	maxEchoes  = 64 // echo sockets open at once
)

// pathEcho is the peer route that opens an echo socket and returns its UDP port.
const pathEcho = "/node/v1/echo"

// A probe is a datagram with a nonce (8 bytes) followed by zeroes. The answer is the nonce and the
// probe's length (4 bytes, big endian). It is never longer than the probe, so an echo socket cannot
// amplify traffic.
const (
	probeNonce  = 8
	probeAnswer = probeNonce + 4
	smallProbe  = 32
)

// probeResult is the outcome of probing one peer over one network.
type probeResult struct {
	Peer    string `json:"peer"`
	Network string `json:"network"`
	Size    int    `json:"size"`          // of the large probe with headers: the local MTU
	Large   bool   `json:"large"`         // the large probe arrived
	Err     string `json:"err,omitempty"` // why even the small probe failed
}

// startEcho opens a UDP socket that answers probes for echoLife, and returns its port.
func (val *Validator) startEcho(ctx context.Context) (uint16, error) {
	select {
	case val.echoes <- struct{}{}:
	default:
		return 0, errors.New("it answers too many others")
	}
	m := val.membership.Current()
	conn, err := new(net.ListenConfig).ListenPacket(ctx, "udp", ":0")
	if err != nil {
		<-val.echoes
		return 0, err
	}
	_ = conn.SetDeadline(time.Now().Add(echoLife))
	m.Go(func() {
		defer func() { <-val.echoes }()
		defer conn.Close() //nolint:errcheck // nothing is lost
		answerProbes(conn)
	})
	return netip.MustParseAddrPort(conn.LocalAddr().String()).Port(), nil
}

func answerProbes(conn net.PacketConn) {
	buffer := make([]byte, 1<<16)
	for {
		length, from, err := conn.ReadFrom(buffer)
		if err != nil {
			return
		}
		if length < probeAnswer {
			continue
		}
		binary.BigEndian.PutUint32(buffer[probeNonce:], uint32(length))
		_, _ = conn.WriteTo(buffer[:probeAnswer], from)
	}
}

// probeNetworks sends datagrams of full size to each other node over each network that both are on.
func (val *Validator) probeNetworks(ctx context.Context) []probeResult {
	k := val.networks.LastKnown()
	m := val.membership.Current()
	if k == nil || m == nil || !m.Shared {
		return nil
	}
	var mu sync.Mutex // guards out
	var out []probeResult
	var all sync.WaitGroup
	for _, peer := range m.Members() {
		if peer.Name == val.name {
			continue
		}
		all.Go(func() {
			found := val.probePeer(ctx, peer, sharedNetworks(k.View.Networks, val.db.Number(), peer.Number))
			mu.Lock()
			defer mu.Unlock()
			out = append(out, found...)
		})
	}
	all.Wait()
	return out
}

func (val *Validator) probePeer(ctx context.Context, peer records.Member, shared []network.Network) []probeResult {
	ctx, cancel := context.WithTimeout(ctx, echoLife)
	defer cancel()
	port, err := peers.Call[uint16](ctx, val.peers, peer, http.MethodPost, pathEcho, nil)
	if err != nil {
		return nil // the nodes check reports a peer that does not answer
	}
	out := make([]probeResult, 0, len(shared))
	for _, w := range shared {
		own, _ := w.Member(val.db.Number())
		other, _ := w.Member(peer.Number)
		r := probeResult{Peer: peer.Name, Network: w.Name, Size: own.Interface.MTU}
		if from, to, ok := commonFamily(own.Interface, other.Interface); ok {
			r.Large, err = probe(ctx, netip.AddrPortFrom(from, 0), netip.AddrPortFrom(to, port), r.Size)
			if err != nil {
				r.Err = err.Error()
			}
			out = append(out, r)
		}
	}
	return out
}

// commonFamily picks an address of the same family from each interface, preferring IPv6. Link-local
// addresses get this node's interface as their zone.
func commonFamily(own, other network.Interface) (from, to netip.Addr, ok bool) {
	if from, to = own.Address6(), other.Address6(); from.IsValid() && to.IsValid() && from.IsLinkLocalUnicast() == to.IsLinkLocalUnicast() {
		if from.IsLinkLocalUnicast() {
			from, to = from.WithZone(own.Name), to.WithZone(own.Name)
		}
		return from, to, true
	}
	from, to = own.Address4(), other.Address4()
	return from, to, from.IsValid() && to.IsValid()
}

// headerSize returns the size of the IP and UDP headers of a datagram to a.
func headerSize(a netip.Addr) int {
	if a.Is4() {
		return 20 + 8
	}
	return 40 + 8
}

// probe sends a small datagram and then one of size bytes including headers, both unfragmented. It
// reports whether the large one arrived, and returns an error if even the small one did not.
func probe(ctx context.Context, from, to netip.AddrPort, size int) (large bool, err error) {
	dialer := net.Dialer{LocalAddr: net.UDPAddrFromAddrPort(from), Control: forbidFragments}
	conn, err := dialer.DialContext(ctx, "udp", to.String())
	if err != nil {
		return false, err
	}
	defer conn.Close() //nolint:errcheck // nothing is lost
	headers := headerSize(to.Addr())
	if passed, err := exchangeProbe(conn, smallProbe); !passed {
		return false, errors.Join(errors.New("no answer"), err)
	}
	large, _ = exchangeProbe(conn, min(size, 1<<16-1)-headers)
	return large, nil
}

// forbidFragments turns fragmentation off for a socket, and makes it ignore the cached path MTU.
func forbidFragments(_, _ string, c syscall.RawConn) error {
	var err error
	outer := c.Control(func(fd uintptr) {
		err = unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_PROBE)
		if e := unix.SetsockoptInt(int(fd), unix.IPPROTO_IPV6, unix.IPV6_MTU_DISCOVER, unix.IPV6_PMTUDISC_PROBE); e == nil {
			err = nil // an IPv6 socket needs only this option
		}
	})
	return errors.Join(outer, err)
}

func exchangeProbe(conn net.Conn, length int) (bool, error) {
	if length < probeAnswer {
		return false, fmt.Errorf("an MTU that leaves %d bytes is too small", length)
	}
	var last error
	for range probeTries {
		data := make([]byte, length)
		_, _ = rand.Read(data[:probeNonce])
		if _, last = conn.Write(data); last != nil {
			continue
		}
		if last = awaitProbe(conn, data); last == nil {
			return true, nil
		}
	}
	return false, last
}

func awaitProbe(conn net.Conn, sent []byte) error {
	if err := conn.SetReadDeadline(time.Now().Add(probeWait)); err != nil {
		return err
	}
	answer := make([]byte, probeAnswer)
	for {
		length, err := conn.Read(answer)
		if err != nil {
			return err
		}
		if length == probeAnswer && bytes.Equal(answer[:probeNonce], sent[:probeNonce]) &&
			int(binary.BigEndian.Uint32(answer[probeNonce:])) == len(sent) {
			return nil
		}
	}
}
