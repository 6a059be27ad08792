package mux

import (
	"bytes"
	"crypto/tls"
	"encoding/hex"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/protocol"
	"lunar/datapath/wire/nbd"
)

func TestOnlyTheCertifiedNodeIsServed(t *testing.T) {
	c := realCluster(t, setup{nbd: func(o *nbd.Options) { o.TLS.ClientAuth = tls.VerifyClientCertIfGiven }})
	otherName := c.path("n2", "v", func(o *DataPathOptions) { o.Node = "n3" })
	anonymous := c.path("n4", "v", func(o *DataPathOptions) { o.TLS.Certificates = nil })
	expect(t, c.read(otherName, 1, sector).wait(), unix.EACCES)
	expect(t, c.read(anonymous, 1, sector).wait(), unix.EACCES)
}

func TestRevokedNodeOpensNoImage(t *testing.T) {
	var revoked atomic.Bool
	c := realCluster(t, setup{nbd: func(o *nbd.Options) {
		o.TLS.VerifyConnection = func(s tls.ConnectionState) error {
			if revoked.Load() && s.PeerCertificates[0].Subject.CommonName == "n2" {
				return errors.New("revoked")
			}
			return nil
		}
	}})
	d := c.path("n2", "v")
	c.roundTrip(d, 1)
	revoked.Store(true)
	time.Sleep(verifyInterval)
	expect(t, c.read(d, 2, sector).wait(), protocol.ErrUnsent)
	expect(t, c.read(d, 1, sector).wait(), protocol.ErrUnsent)
	c.roundTrip(c.path("n3", "v"), 1)
}

func TestRefusalOfTLSIsNotFinal(t *testing.T) {
	c := realCluster(t, setup{})
	p := c.proxy()
	p.filter(toClient, func(data []byte) []byte { // NBD_OPT_STARTTLS gets NBD_REP_ERR_UNSUP in place of NBD_REP_ACK
		return bytes.Replace(data, []byte{0, 0, 0, 5, 0, 0, 0, 1}, []byte{0, 0, 0, 5, 0x80, 0, 0, 1}, 1)
	})
	d := c.path("n2", "v", p.route)
	expect(t, c.read(d, 1, sector).wait(), protocol.ErrUnsent)
	p.filters[toClient].Store(nil)
	expect(t, c.read(d, 1, sector).wait(), nil)
}

func TestNoPlaintextOnTheWire(t *testing.T) {
	c := realCluster(t, setup{})
	p := c.proxy()
	var mu sync.Mutex
	var seen []byte
	for direction := range p.filters {
		p.filter(direction, func(data []byte) []byte {
			mu.Lock()
			defer mu.Unlock()
			seen = append(seen, data...)
			return data
		})
	}
	c.roundTrip(c.path("n2", "secret-volume", p.route), 1)
	mu.Lock()
	defer mu.Unlock()
	for _, plain := range [][]byte{[]byte("secret-volume"), pattern(1, 16), make([]byte, 12)} {
		if len(seen) < 2*4096 || bytes.Contains(seen, plain) {
			t.Errorf("%q is among the %d bytes on the wire", plain, len(seen))
		}
	}
}

func TestEachConnectionHasItsOwnSecret(t *testing.T) {
	c := realCluster(t, setup{})
	o := nbd.DialOptions{Address: c.address, TLS: c.ca.Config(t, "n2")}
	first, second := must(nbd.DialUpgraded(t.Context(), o)), must(nbd.DialUpgraded(t.Context(), o))
	defer first.Conn.Close()
	defer second.Conn.Close()
	if len(first.Secret) != 32 || bytes.Equal(first.Secret, second.Secret) {
		t.Errorf("secrets %x and %x", first.Secret, second.Secret)
	}
}

func TestDamagedRecordEndsTheConnection(t *testing.T) {
	const head = headerSize + tagSize
	flip := func(at int) func(_, _ []byte) []byte {
		return func(_, frame []byte) []byte {
			frame[at] ^= 1
			return frame
		}
	}
	for name, damage := range map[string]func(previous, frame []byte) []byte{
		"header":           flip(30),
		"payload":          flip(head),
		"tag":              flip(head + sector),
		"replayed frame":   func(previous, _ []byte) []byte { return previous },
		"replayed payload": func(previous, frame []byte) []byte { return slices.Concat(frame[:head], previous[head:]) },
		"dropped header":   func(_, frame []byte) []byte { return frame[head:] },
	} {
		t.Run(name, func(t *testing.T) {
			c := realCluster(t, setup{})
			p := c.proxy()
			d := c.path("n2", "v", p.route)
			for direction := range p.filters {
				expect(t, d.Drain(t.Context(), image(1)), nil)
				var previous []byte
				p.filter(direction, func(frame []byte) []byte {
					if previous == nil {
						previous = bytes.Clone(frame)
						return frame
					}
					p.filters[direction].Store(nil)
					return damage(previous, frame)
				})
				for i, want := range []error{nil, errUnanswered} {
					r := protocol.Request{Call: image(1), Buf: pattern(i, sector), Write: direction == toServer}
					expect(t, c.send(d, 0, r).wait(), want)
				}
				c.expectData(d, 1, pattern(0, sector))
			}
		})
	}
}

// The key also changes within payloads that the receiver skips.
func TestRekeying(t *testing.T) {
	for left := int64(0); left < 1500; left += 60 {
		simulate(t, setup{}, func(t *testing.T, c *cluster) {
			d := c.path("n2", "v")
			c.roundTrip(d, 1)
			expect(t, c.exports.End(t.Context(), "v", "n2"), nil)
			conns := []*conn{d.peer.conns[0].conn}
			for s := range c.server.conns {
				conns = append(conns, s.conn)
			}
			for _, end := range conns {
				post(end.lane, func() {
					end.in.left = left
					end.out.left = left
				})
			}
			expect(t, c.write(d, 1, pattern(2, sector)).wait(), protocol.ErrUnsent)
			c.roundTrip(d, 1)
			if c.dials.Load() != 1 || conns[0].in.left < keyLifetime/2 || conns[0].out.left < keyLifetime/2 {
				t.Errorf("no new keys on the same connection after %d bytes", left)
			}
		})
	}
}

// Nodes of different releases must agree on these bytes. The records were computed with OpenSSL.
func TestWireFormat(t *testing.T) {
	kinds := []frameKind{kindOpen, kindClose, kindRead, kindWrite, kindFlush, kindUnmap, kindOpened, kindClosed, kindReply}
	if !slices.Equal(kinds, []frameKind{1, 2, 3, 4, 5, 6, 7, 8, 9}) ||
		[...]int{statusBusy, statusNoStream, keyLifetime, maxPayload} != [...]int{65536, 65537, 1 << 34, 1 << 20} {
		t.Error("a constant of the protocol has changed")
	}
	h := header{kind: kindWrite, fua: true, status: 2, stream: 3, cookie: 5, off: 6, length: 7, deadline: 8}
	for direction, want := range map[string]string{
		fromClient: "c2116b665df4bc3902e5f005e430dcdcf676b5b5c4a70ee79fd0fc2438c633ca5b332b1efd7b6f6b720e" +
			"41ff6b68521ddedac62b89611bd6b0fbd9e60925c8c35458c37ca22717c48ca6ac5d2b8c2da8dfb1a652" +
			"790e18dfc1d177597b23fd7c2b0a9668d7ddffdcec70c47f724fdc3203593ae0609e3659e86066de",
		fromServer: "24803e31a42555d9d11f2a28853d41a2be8fc10f33f80a4131d3986edebf36b6b82bf479c7ea8c57e290" +
			"3ac3ce8eb33308ee37bd58380724c550fe2436ea8e97cbf91889e0aa7e78a007b8f694855abada8de2c4" +
			"d6bd08f3f275fd7079bcba52f17a446e7d7fdd9d16313b1aa527e2e141f7b2417ba4f05fb5898e76",
	} {
		c := &conn{out: newRecordCipher(testSecret, direction)}
		c.write(&h, []byte("data"))
		c.out.advance(keyLifetime - len(c.tx[0]) - 2*tagSize - 4)
		got := c.out.seal(c.out.seal(c.tx[0], []byte("last")), []byte("next")) // on either side of a new key
		if hex.EncodeToString(got) != want {
			t.Errorf("from the %s: %x", direction, got)
		}
	}
}
