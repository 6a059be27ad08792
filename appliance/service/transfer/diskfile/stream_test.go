package diskfile

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
)

// sparseContent returns bytes with data, holes and a partial last chunk.
func sparseContent(size int) []byte {
	p := make([]byte, size)
	r := rand.New(rand.NewPCG(1, 2))
	for at := 0; at < size; at += 200 << 10 {
		for i := at; i < min(size, at+r.IntN(150<<10)); i++ {
			p[i] = byte(r.Uint32())
		}
	}
	return p
}

func TestStreamRoundTrip(t *testing.T) {
	find(t)
	for _, size := range []int{512, 1 << 20, 5<<20 + 3*512, 20<<20 + 100} {
		want := sparseContent(size)
		whole := (size + sector - 1) / sector * sector
		path := file(t, "d.raw", make([]byte, whole))
		at := serveNBD(t, path)
		s, err := OpenStream(t.Context(), "x", bytes.NewReader(want), Raw)
		if err == nil {
			err = s.Import(t.Context(), int64(size), int64(whole), at)
		}
		if err != nil {
			t.Fatalf("%d bytes: %v", size, err)
		}
		var out bytes.Buffer
		if err := StreamOut(t.Context(), at, int64(whole), &out); err != nil {
			t.Fatal(err)
		}
		if got := out.Bytes(); len(got) != whole || !bytes.Equal(got[:size], want) || !bytes.Equal(got[size:], make([]byte, whole-size)) {
			t.Errorf("%d bytes: %d came back, or others", size, len(got))
		}
	}
}

func TestStreamOfAnotherSize(t *testing.T) {
	find(t)
	at := serveNBD(t, file(t, "d.raw", make([]byte, 4<<20)))
	for text, size := range map[string]int64{
		"ended after 3145728 bytes of 4194304": 4 << 20, "is longer than 2097152 bytes": 2 << 20,
	} {
		s, err := OpenStream(t.Context(), "standard input", bytes.NewReader(sparseContent(3<<20)), "")
		if err == nil {
			err = s.Import(t.Context(), size, 4<<20, at)
		}
		if api.CodeOf(err) != api.Invalid || !strings.Contains(fmt.Sprint(err), text) {
			t.Errorf("%v, want %q", err, text)
		}
	}
}

// TestOnlyRawStreams checks that other formats are refused rather than imported as raw bytes.
func TestOnlyRawStreams(t *testing.T) {
	find(t)
	for text, path := range map[string]string{
		"qcow2": converted(t, "qcow2"), "vmdk": converted(t, "vmdk"), "gzip": file(t, "x", []byte("\x1f\x8b\x08")), "empty": file(t, "y", nil),
	} {
		p, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := OpenStream(t.Context(), "x", bytes.NewReader(p), ""); api.CodeOf(err) != api.Invalid || !strings.Contains(fmt.Sprint(err), text) {
			t.Errorf("%s: %v", text, err)
		}
	}
	if _, err := OpenStream(t.Context(), "x", strings.NewReader("QFI\xfb"), Raw); err != nil {
		t.Errorf("--format raw: %v", err)
	}
	if _, err := OpenStream(t.Context(), "x", strings.NewReader("a"), VHD); api.CodeOf(err) != api.Invalid {
		t.Errorf("--format vhd: %v", err)
	}
}

// TestStreamIsInterrupted cancels streams while the other end of the pipe is idle.
func TestStreamIsInterrupted(t *testing.T) {
	find(t)
	at := serveNBD(t, file(t, "d.raw", make([]byte, 4<<20)))
	within := func(what string, call func(ctx context.Context) error) {
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		began := time.Now()
		if err := call(ctx); err == nil || time.Since(began) > 10*time.Second {
			t.Errorf("%s: %v after %v", what, err, time.Since(began))
		}
	}
	in, out := io.Pipe()
	defer func() { _, _ = in.Close(), out.Close() }()
	within("export", func(ctx context.Context) error { return StreamOut(ctx, at, 4<<20, out) })
	in2, out2 := io.Pipe()
	defer func() { _, _ = in2.Close(), out2.Close() }()
	within("import", func(ctx context.Context) error {
		_, err := OpenStream(ctx, "x", in2, "")
		return err
	})
}
