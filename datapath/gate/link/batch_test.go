package link

import (
	"bytes"
	"context"
	"crypto/tls"
	"net"
	"sync/atomic"
	"testing"

	"lunar/datapath/wire/nbd"
	"lunar/datapath/wire/wiretest"
)

// counted counts the batches that pass through a session and a receiver.
type counted struct {
	*manual
	inbox
	submits, completions atomic.Int32
}

func (c *counted) Submit(batch []*Request) {
	c.submits.Add(1)
	c.manual.Submit(batch)
}

func (c *counted) Complete(batch []*Request) {
	c.completions.Add(1)
	c.inbox.Complete(batch)
}

// eachSocket connects to a session by a socket with little room, with and without TLS.
func eachSocket(t *testing.T, test func(*testing.T, Session, *counted)) {
	for _, name := range []string{"plain", "TLS"} {
		t.Run(name, func(t *testing.T) {
			near, far := socketPair(t)
			if name == "TLS" {
				authority := wiretest.NewAuthority(t)
				near = tls.Client(nbd.Coalesce(near), authority.Config(t, "n2"))
				far = tls.Server(nbd.Coalesce(far), authority.Config(t, "n1"))
			}
			c := &counted{manual: newManual(MaxTransfer), inbox: make(inbox, Window)}
			go Serve(t.Context(), far, func(context.Context, Hello) (Session, error) { return c, nil })
			s := connect(t, near)
			defer s.Close()
			test(t, s, c)
		})
	}
}

func socketPair(t *testing.T) (near, far net.Conn) {
	l, err := net.Listen("unix", t.TempDir()+"/socket")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if near, err = net.Dial("unix", l.Addr().String()); err != nil {
		t.Fatal(err)
	}
	if far, err = l.Accept(); err != nil {
		t.Fatal(err)
	}
	for _, conn := range []net.Conn{near, far} {
		if err := conn.(*net.UnixConn).SetWriteBuffer(8 << 10); err != nil {
			t.Fatal(err)
		}
	}
	return near, far
}

// exchange passes a batch through both hops.
func (c *counted) exchange(t *testing.T, s Session, batch []*Request) {
	for _, r := range batch {
		r.Receiver = c
	}
	s.Submit(batch)
	Complete(c.execute(c.await(t, len(batch))))
	for range batch {
		if r := <-c.inbox; r.Err != nil {
			t.Fatal(r.Err)
		}
	}
}

func TestBatchCrossesEachHopTogether(t *testing.T) {
	eachSocket(t, func(t *testing.T, s Session, c *counted) {
		var batch []*Request
		for i := range int64(32) {
			batch = append(batch, c.request(Discard, i*512, 512))
		}
		c.exchange(t, s, batch)
		if c.submits.Load() != 1 || c.completions.Load() != 1 {
			t.Errorf("%d batches of requests, and %d of replies", c.submits.Load(), c.completions.Load())
		}
	})
}

// The smaller transfers are begun by the caller and ended by the sender's goroutine.
func TestTransfersLargerThanTheSocket(t *testing.T) {
	eachSocket(t, func(t *testing.T, s Session, c *counted) {
		for _, size := range []int{512, 48 << 10, MaxTransfer, 40 << 10} {
			write, read := c.request(Write, 0, size), c.request(Read, 0, size)
			for i := range write.Data {
				write.Data[i] = byte(i ^ i>>8 ^ size>>9)
			}
			c.exchange(t, s, []*Request{write})
			c.exchange(t, s, []*Request{read})
			if !bytes.Equal(read.Data, write.Data) {
				t.Errorf("%d bytes have changed", size)
			}
		}
	})
}
