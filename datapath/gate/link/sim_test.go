package link

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"testing"
	"testing/synctest"

	"lunar/internal/seeds"
)

// choppy is a connection that reads in random pieces, and breaks after a number of bytes.
type choppy struct {
	net.Conn
	random *rand.Rand
	left   int
}

func (c *choppy) Read(p []byte) (int, error) {
	if c.left == 0 {
		return 0, errors.New("cut")
	}
	n, err := c.Conn.Read(p[:min(len(p), c.left, 1+c.random.IntN(3000))])
	c.left -= n
	return n, err
}

// TestSimulation completes requests in random order, and ends the session at a random point. Each request must complete
// once, a write that succeeded must be stored, and a read that succeeded must have the stored data.
func TestSimulation(t *testing.T) {
	for _, seed := range seeds.List(t, 30) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { simulate(t, seed) })
		})
	}
}

func simulate(t *testing.T, seed uint64) {
	const requests, span = 2 * Window, 2048 // each request has a span of the disk to itself
	random := rand.New(rand.NewPCG(seed, 0))
	m, in := newManual(requests*span), make(inbox, 2*requests)
	content := rand.NewChaCha8([32]byte{byte(seed)})
	content.Read(m.data)
	conn, served := serve(t, m.admit)
	s := connect(t, &choppy{conn, rand.New(rand.NewPCG(seed, 1)), 100 + random.IntN(requests*span/2)})
	var pending []*Request
	for submitted := 0; submitted < requests; {
		var batch []*Request
		for range min(random.IntN(200), requests-submitted) {
			r := in.request([]Command{Read, Write, Discard}[random.IntN(3)], int64(submitted*span), 512<<random.IntN(3))
			content.Read(r.Data)
			batch = append(batch, r)
			submitted++
		}
		s.Submit(batch)
		synctest.Wait()
		pending = append(pending, m.take()...)
		random.Shuffle(len(pending), func(i, j int) { pending[i], pending[j] = pending[j], pending[i] })
		n := random.IntN(len(pending) + 1)
		Complete(m.execute(pending[:n]))
		pending = pending[n:]
		synctest.Wait()
		if random.IntN(20) == 0 {
			[]Session{s, m}[random.IntN(2)].Close()
		}
	}
	s.Close()
	<-served
	synctest.Wait()
	seen := map[*Request]bool{}
	for len(in) > 0 {
		r := <-in
		switch {
		case seen[r]:
			t.Fatalf("%v has completed twice", r)
		case r.Err != nil && !errors.Is(r.Err, ErrEnded):
			t.Fatalf("%v: %v", r, r.Err)
		case r.Err == nil && !bytes.HasPrefix(m.data[r.Offset:], r.Data):
			t.Fatalf("%v differs from the disk", r)
		}
		seen[r] = true
	}
	if len(seen) != requests || m.Err() == nil {
		t.Fatalf("%d of %d requests have completed; the server's session: %v", len(seen), requests, m.Err())
	}
}
