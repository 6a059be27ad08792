package link

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"

	"lunar/internal/seeds"
)

// A released handshake must not change.
func TestHandshakeBytes(t *testing.T) {
	var b bytes.Buffer
	writeHello(&b, testHello)
	writeWelcome(&b, Disk{1 << 32, 512, 4096})
	writeRefusal(&b, &Refusal{StaleTerm, "no"})
	const want = "LUNARCPY\x00\x01\x00\x0c" + "\x00\x00\x00\x00\x00\x00\x00\x07\x01v\x01c" +
		"LUNARCPY\x00\x01\x00\x11" + "\x00" + "\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x02\x00\x00\x00\x10\x00" +
		"LUNARCPY\x00\x01\x00\x03" + "\x03no"
	if b.String() != want {
		t.Errorf("%q", b.String())
	}
}

func TestRefusals(t *testing.T) {
	for _, c := range []struct {
		err    error
		reason Reason
		text   string
	}{
		{Refuse(StaleTerm, "term %d has begun", 8), StaleTerm, "term 8 has begun"},
		{errors.New("no database"), Unavailable, "no database"},
		{Refuse(WrongCaller, "%s", strings.Repeat("x", 1<<16)), WrongCaller, "xxx"},
	} {
		conn, served := serve(t, func(_ context.Context, h Hello) (Session, error) {
			if h != testHello {
				t.Errorf("the server got %+v", h)
			}
			return nil, c.err
		})
		_, err := Connect(t.Context(), conn, testHello)
		if reasonOf(err) != c.reason || !strings.Contains(err.Error(), c.text) || reasonOf(<-served) != c.reason {
			t.Errorf("reason %d: %v", c.reason, err)
		}
	}
}

func TestAnotherVersionIsRefused(t *testing.T) {
	conn, _ := serve(t, newManual(4096).admit)
	io.WriteString(conn, magic+"\x00\x02\x00\x01?")
	if _, err := readAnswer(conn); reasonOf(err) != WrongVersion {
		t.Error(err)
	}
}

func TestHandshakeIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, served := serve(t, nil)
		if err := <-served; err == nil {
			t.Error("a silent peer was served")
		}
		conn, _ := serve(t, func(ctx context.Context, _ Hello) (Session, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		})
		if _, err := Connect(t.Context(), conn, testHello); reasonOf(err) != Unavailable {
			t.Error("a stalled admission:", err)
		}
	})
}

func TestGivingUpCancelsTheAdmission(t *testing.T) {
	ctx, giveUp := context.WithCancel(t.Context())
	conn, served := serve(t, func(ctx context.Context, _ Hello) (Session, error) {
		giveUp()
		<-ctx.Done()
		return nil, ctx.Err()
	})
	if _, err := Connect(ctx, conn, testHello); !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
	if err := <-served; !strings.Contains(err.Error(), context.Canceled.Error()) {
		t.Error(err)
	}
}

func TestErrorsCrossTheLink(t *testing.T) {
	m, in := newManual(1<<20), make(inbox)
	conn, _ := serve(t, m.admit)
	s := connect(t, conn)
	for _, c := range []struct {
		command   Command
		err, want error
	}{
		{Read, ErrMedium, ErrMedium}, {Read, ErrDisk, ErrDisk}, {Write, ErrMedium, ErrDisk}, {Write, nil, nil},
		{Discard, ErrDisk, ErrDisk}, {Read, ErrInvalid, ErrInvalid}, {Write, ErrEnded, ErrEnded},
	} {
		s.Submit([]*Request{in.request(c.command, 0, 512)})
		batch := m.await(t, 1)
		batch[0].Err = c.err
		Complete(batch)
		if r := <-in; !errors.Is(r.Err, c.want) {
			t.Errorf("%v with %v: %v", r, c.err, r.Err)
		}
	}
	if s.Err() == nil {
		t.Error("the session has outlived the server's")
	}
}

// The server stops reading at its bounds, and still ends with its session.
func TestBoundsOfAConnection(t *testing.T) {
	for size, bound := range map[int]int{512: Window, MaxTransfer: relayMemory / MaxTransfer} {
		synctest.Test(t, func(t *testing.T) {
			m, in := newManual(MaxTransfer), make(inbox, 2*bound+1)
			conn, served := serve(t, m.admit)
			s := connect(t, conn)
			for range cap(in) {
				s.Submit([]*Request{in.request(Read, 0, size)})
			}
			for range 2 {
				synctest.Wait()
				batch := m.take()
				if len(batch) != bound {
					t.Fatalf("%d reads of %d bytes are in flight, not %d", len(batch), size, bound)
				}
				if len(in) == 0 {
					Complete(batch)
				}
			}
			m.Close()
			if err := <-served; !errors.Is(err, ErrEnded) {
				t.Error(err)
			}
			for i := range cap(in) {
				if r := <-in; errors.Is(r.Err, ErrEnded) != (i >= bound) {
					t.Errorf("request %d: %v", i, r.Err)
				}
			}
		})
	}
}

func TestFile(t *testing.T) {
	m := newManual(3 * MaxTransfer)
	m.atOnce = true
	f, want := NewFile(t.Context(), m), make([]byte, len(m.data))
	random := rand.NewChaCha8([32]byte{})
	for _, span := range [][2]int{{0, len(want)}, {1, 1}, {511, 2}, {700, 2*MaxTransfer + 9}, {len(want) - 3, 3}} {
		p, got := want[span[0]:][:span[1]], make([]byte, span[1])
		random.Read(p)
		if n, err := f.WriteAt(p, int64(span[0])); n != len(p) || err != nil || !bytes.Equal(m.data, want) {
			t.Fatal("write", span, n, err)
		}
		if n, err := f.ReadAt(got, int64(span[0])); n != len(p) || err != nil || !bytes.Equal(got, p) {
			t.Fatal("read", span, n, err)
		}
	}
	tail := int64(len(want) - 700)
	if err := iotest.TestReader(io.NewSectionReader(f, tail, 700), want[tail:]); err != nil {
		t.Error(err)
	}
	if n, err := f.ReadAt(make([]byte, 701), tail); n != 700 || !errors.Is(err, io.EOF) {
		t.Error("read beyond the end:", n, err)
	}
	for _, off := range []int64{-1, tail} {
		if _, err := f.WriteAt(make([]byte, 701), off); !errors.Is(err, ErrInvalid) {
			t.Error("write at", off, err)
		}
	}
}

func TestFileDoesNotWaitForAHungDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newManual(4096)
		ctx, cancel := context.WithCancel(t.Context())
		for _, c := range []struct {
			ctx  context.Context
			end  func()
			want error
		}{{ctx, cancel, context.Canceled}, {t.Context(), m.Close, ErrEnded}} {
			go func() { synctest.Wait(); c.end() }()
			if _, err := NewFile(c.ctx, m).ReadAt(make([]byte, 1), 0); !errors.Is(err, c.want) {
				t.Error(err)
			}
		}
	})
}

func TestAbandonedWriteEndsTheSession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newManual(4096)
		ctx, cancel := context.WithCancel(t.Context())
		go func() { synctest.Wait(); cancel() }()
		if _, err := NewFile(ctx, m).WriteAt(m.data, 0); !errors.Is(err, context.Canceled) || m.Err() == nil {
			t.Error(err, m.Err())
		}
	})
}

func TestBuffersNeverOverlap(t *testing.T) {
	const size = 64 * Alignment
	b, random := newBuffers(size), rand.New(rand.NewPCG(seeds.One(t), 0))
	live := map[byte][]byte{}
	for range 1000 {
		id := byte(random.IntN(24))
		if p := live[id]; p != nil {
			if bytes.Count(p, []byte{id}) != len(p) || !aligned(p) {
				t.Fatal("a buffer is misaligned or was overwritten")
			}
			b.put(p)
			delete(live, id)
		} else if p := b.get(1 + random.IntN(size/6)); p != nil {
			live[id] = p
			copy(p, bytes.Repeat([]byte{id}, len(p)))
		}
	}
	for _, p := range live {
		b.put(p)
	}
	if b.get(size) == nil || b.get(1) != nil {
		t.Error("memory was lost or gained")
	}
}
