package mux

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"lunar/datapath/protocol"
	"lunar/datapath/wire/nbd"
)

func encode(h header) []byte {
	var b [headerSize]byte
	h.put(&b)
	return b[:]
}

// rawPeer encrypts any frames correctly, and ignores the answers.
type rawPeer struct {
	socket *simSocket
	cipher *recordCipher
}

func newRawPeer(s *simSocket, direction string) rawPeer {
	return rawPeer{s, newRecordCipher(testSecret, direction)}
}

func (p rawPeer) send(head, payload []byte) {
	records := p.cipher.seal(nil, head)
	if len(payload) > 0 {
		records = p.cipher.seal(records, payload)
	}
	p.socket.update(func() { p.socket.outgoing = append(p.socket.outgoing, records...) })
}

// play sends up to 32 headers, each with a payload that fits. A header whose deadline is odd is sent without a pause.
func (p rawPeer) play(script []byte) {
	for head := range slices.Chunk(script[:min(len(script)/headerSize, 32)*headerSize], headerSize) {
		h, _ := parseHeader((*[headerSize]byte)(head))
		payload := make([]byte, h.payload)
		if h.kind == kindOpen && h.payload == 0 {
			payload = []byte(nbd.Name{Volume: "v", Image: image(int(h.off)).Image, Node: "n2", Set: h.cookie}.String())
			h.payload = uint32(len(payload))
			head = encode(h)
		}
		if h.deadline%2 == 0 {
			time.Sleep(5 * time.Millisecond)
		}
		p.send(head, payload)
	}
	time.Sleep(time.Second)
}

// addScripts adds a valid conversation, and its variants with one frame missing or repeated.
func addScripts(f *testing.F, headers ...header) {
	var script []byte
	for _, h := range headers {
		script = append(script, encode(h)...)
	}
	f.Add(script)
	for i := 0; i < len(script); i += headerSize {
		f.Add(slices.Concat(script[:i], script[i+headerSize:]))
		f.Add(slices.Concat(script[:i+headerSize], script[i:]))
	}
}

func FuzzHeader(f *testing.F) {
	for kind := range kindDrain + 1 {
		for _, n := range []uint32{0, maxPayload, maxPayload + 1} {
			f.Add(encode(header{kind: kind, length: n}))
			f.Add(encode(header{kind: kind, length: n, payload: n}))
		}
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		var b [headerSize]byte
		copy(b[:], data)
		h, err := parseHeader(&b)
		if err != nil {
			expect(t, err, errProtocol)
			return
		}
		if !bytes.Equal(encode(h), b[:]) || h.kind < kindOpen || h.kind > kindReply || h.off < 0 ||
			h.payload > maxPayload || h.kind == kindRead && h.length > maxPayload {
			t.Errorf("%x is accepted as %+v", b, h)
		}
	})
}

// Whatever a client sends, the server leaks nothing and serves other nodes.
func FuzzServer(f *testing.F) {
	addScripts(f, header{kind: kindOpen, stream: 1, off: 1}, header{kind: kindOpen, stream: 2},
		header{kind: kindWrite, stream: 1, length: sector, payload: sector}, header{kind: kindRead, stream: 2, length: sector},
		header{kind: kindUnmap, stream: 2, length: sector}, header{kind: kindClose, stream: 2, deadline: 1},
		header{kind: kindOpen, stream: 3, off: 1, cookie: 1}, header{kind: kindFlush, stream: 1}, header{kind: kindReply})
	f.Fuzz(func(t *testing.T, script []byte) {
		simulate(t, setup{memory: 4 << 20}, func(t *testing.T, c *cluster) {
			c.store.before(func(context.Context, access) error {
				time.Sleep(12 * time.Millisecond)
				return nil
			})
			must(c.dialSimulated("n2"))
			newRawPeer(c.network.clientEnd(), fromClient).play(script)
			c.roundTrip(c.path("n3", "v"), 1)
		})
	})
}

// Whatever a server sends, each request completes once, and a successful read has filled its buffer.
func FuzzClient(f *testing.F) {
	addScripts(f, header{kind: kindOpened, stream: 1}, header{kind: kindReply, stream: 1, cookie: 2, payload: sector},
		header{kind: kindReply, stream: 1, cookie: 3}, header{kind: kindReply, stream: 1, cookie: 4, status: statusNoStream},
		header{kind: kindReply, stream: 1, cookie: 4, payload: 1}, header{kind: kindClosed, stream: 1}, header{kind: kindFlush})
	f.Fuzz(func(t *testing.T, script []byte) {
		simulate(t, setup{}, func(t *testing.T, c *cluster) {
			c.client("n2").dial = func(context.Context, nbd.DialOptions) (*nbd.Upgraded, error) {
				return c.network.connect().upgraded(), nil
			}
			d := c.path("n2", "v")
			all := times(4, func(i int) *request {
				return c.send(d, 0, protocol.Request{Call: image(1), Buf: pattern(1, sector), Write: i%2 == 1})
			})
			time.Sleep(time.Millisecond)
			newRawPeer(c.network.serverEnd(), fromServer).play(script)
			for i, r := range all {
				err := r.wait()
				if errors.Is(err, errHangs) || err == nil && !r.Write && !bytes.Equal(r.Buf, make([]byte, sector)) {
					t.Errorf("request %d: %v with %x", i, err, r.Buf)
				}
			}
		})
	})
}
