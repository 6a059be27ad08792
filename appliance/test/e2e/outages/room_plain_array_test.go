package outages

import (
	"bufio"
	"context"
	"io"
	"net"
	"sync"

	"lunar/appliance/test/lab/labtest"
	"lunar/iscsi/pdu"
)

// withoutReservations returns a portal that relays to another, but makes the array reject persistent reservations.
// Nodes choose an agent or leases only for such an array. The sessions must use no digests, as by default.
func (r *room) withoutReservations(portal string) string {
	const testHost = 254 // the test's own address on each network of the lab
	l, err := net.Listen("tcp", net.JoinHostPort(r.Front.Address(testHost).String(), "0"))
	labtest.Check(r.t, err)
	ctx, cancel := context.WithCancel(r.ctx)
	var running sync.WaitGroup
	r.t.Cleanup(func() { cancel(); _ = l.Close(); running.Wait() })
	running.Go(func() {
		for {
			initiator, err := l.Accept()
			if err != nil {
				return
			}
			running.Go(func() { relay(ctx, initiator, portal) })
		}
	})
	return l.Addr().String()
}

// relay ends with either connection.
func relay(ctx context.Context, initiator net.Conn, portal string) {
	target, err := new(net.Dialer).DialContext(ctx, "tcp", portal)
	if err != nil {
		_ = initiator.Close()
		return
	}
	closeBoth := func() { _, _ = initiator.Close(), target.Close() }
	defer context.AfterFunc(ctx, closeBoth)()
	var responses sync.WaitGroup
	responses.Go(func() { _, _ = io.Copy(initiator, target); closeBoth() })
	_ = copyRequests(target, bufio.NewReader(initiator))
	closeBoth()
	responses.Wait()
}

// copyRequests replaces the operation code of the reservation commands by one that no disk has.
func copyRequests(to io.Writer, from io.Reader) error {
	const cdb, reserveIn, reserveOut, unassigned = 32, 0x5e, 0x5f, 0x59
	for {
		var h pdu.Header
		if _, err := io.ReadFull(from, h[:]); err != nil {
			return err
		}
		if h.Opcode() == pdu.OpSCSICommand && (h[cdb] == reserveIn || h[cdb] == reserveOut) {
			h[cdb] = unassigned
		}
		request := make([]byte, len(h)+h.AHSLen()+h.DataLen()+pdu.Pad(h.DataLen()))
		if _, err := io.ReadFull(from, request[copy(request, h[:]):]); err != nil {
			return err
		}
		if _, err := to.Write(request); err != nil {
			return err
		}
	}
}
