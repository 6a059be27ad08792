package drbd

import (
	"errors"
	"net"
	"net/netip"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"lunar/datapath/device"
	"lunar/datapath/device/loopdev"
	"lunar/internal/eventually"
)

// startWriters keeps writes in flight until stop, which fails the test if a write has failed or hangs.
func startWriters(t *testing.T, front *device.Device) (stop func()) {
	t.Helper()
	const writers = 16
	var stopped atomic.Bool
	var started sync.WaitGroup
	results := make(chan error, writers)
	for i := range int64(writers) {
		started.Add(1)
		go func() {
			err := write(front, i*4096, 1)
			started.Done()
			for fill := byte(2); err == nil && !stopped.Load(); fill++ {
				err = write(front, i*4096, fill)
			}
			results <- errors.Join(err, write(front, i*4096, 0xee))
		}()
	}
	started.Wait()
	return func() {
		t.Helper()
		stopped.Store(true)
		eventually.True(t, "the end of all writes", func() bool { return len(results) == writers })
		for range writers {
			must(t, <-results)
		}
	}
}

// The secondary returns while the primary still waits for its helper.
func TestNoHandshakeReachesAFrozenPrimary(t *testing.T) {
	loopdev.NeedsDirect(t)
	nothing := func(*testing.T, *testNode, *testNode) {}
	faults := []struct {
		name                    string
		whileIdle, whileWriting func(t *testing.T, a, b *testNode)
	}{
		{"the link fails", nothing, nothing},
		// This fault can end the link by itself. A secondary without a disk acknowledges a barrier at once, possibly before
		// an earlier barrier (receive_Data in drbd_receiver.c), and the primary treats that order as a protocol error.
		{"the secondary's disk fails", nothing, func(t *testing.T, _, b *testNode) {
			must(t, b.disk.Limit(4096))
			b.await("the failure", func(s State) bool { return s.Disk == Diskless })
			must(t, b.disk.Limit(0))
		}},
		{"the secondary has no disk", func(t *testing.T, a, b *testNode) {
			_, err := drbdsetup(t.Context(), "detach", strconv.Itoa(b.Minor))
			must(t, err)
			a.await("the detach", func(s State) bool { return s.PeerDisk == Diskless })
		}, nothing},
	}
	for _, host := range []string{"127.0.0.1", "::1"} {
		t.Run(host, func(t *testing.T) {
			a, b := newMirror(t, loopdev.Options{}, host)
			front := a.serve()
			// The first connection predates the promotion. The primary begins the others.
			for _, fault := range faults {
				t.Log(fault.name)
				fault.whileIdle(t, a, b)
				stop := startWriters(t, front)
				asked := a.asked.Load()
				fault.whileWriting(t, a, b)
				must(t, b.Disconnect(t.Context()))
				a.awaitRefusal(asked)
				b.up()
				b.connect(false)
				a.await("the end of DRBD's attempts", func(s State) bool { return s.Connection == StandAlone || !s.Suspended })
				if err := a.Connect(t.Context(), a.link, false); !errors.Is(err, ErrFrozen) || !a.state().Suspended {
					t.Errorf("Connect: %v, in the state %+v", err, a.state())
				}
				must(t, a.ResumeIO(t.Context()))
				a.connect(false)
				stop()
				a.awaitInSync()
				b.awaitInSync()
				for off := int64(0); off < 16*4096; off += 4096 {
					if !a.holds(off, 0xee) || !b.holds(off, 0xee) {
						t.Fatalf("a copy lacks the last write at %d", off)
					}
				}
			}
		})
	}
}

func TestPrimaryFreezesInsteadOfChangingItsLink(t *testing.T) {
	loopdev.NeedsDirect(t)
	a, _ := newPlainMirror(t)
	a.serve()
	other := a.link
	other.Peer = netip.AddrPortFrom(other.Peer.Addr(), 7803)
	if err := a.Connect(t.Context(), other, false); !errors.Is(err, ErrFrozen) || !a.standsAlone() {
		t.Errorf("Connect: %v, in the state %+v", err, a.state())
	}
}

func TestFreezeThatOutlastsADemotionEndsBeforeTheHandshake(t *testing.T) {
	loopdev.NeedsDirect(t)
	ctx := t.Context()
	a, b := newPlainMirror(t)
	must(t, a.Promote(ctx))
	a.freeze(b)
	must(t, a.Demote(ctx))
	if !a.state().Suspended {
		t.Fatal("the demotion has ended the freeze")
	}
	a.await("the end of DRBD's attempts", func(s State) bool { return s.Connection == StandAlone })
	a.connect(false)
	if s := a.state(); s.Suspended {
		t.Errorf("before the handshake: %+v", s)
	}
	b.connect(false)
	b.awaitInSync()

	// The new link is that of a secondary.
	must(t, b.Disconnect(ctx))
	b.connect(false)
	b.awaitInSync()
}

// This is the behaviour of Linux on which port.go depends.
func TestReservedPortPreventsOnlyTheNextListener(t *testing.T) {
	first, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	address := netip.MustParseAddrPort(first.Addr().String())
	_, err = bindPort(address)
	refused(t, err, "address already in use")
	must(t, first.Close())

	port, err := bindPort(address)
	must(t, err)
	listener, err := net.Listen("tcp", address.String())
	must(t, errors.Join(err, port.share(0)))
	conn, err := net.DialTimeout("tcp", address.String(), time.Minute)
	must(t, err)
	must(t, errors.Join(conn.Close(), listener.Close()))
	_, err = net.Listen("tcp", address.String())
	refused(t, err, "address already in use")

	port.close()
	listener, err = net.Listen("tcp", address.String())
	must(t, err)
	must(t, listener.Close())
}
