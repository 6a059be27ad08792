package diskfile

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"

	"lunar/appliance/api"
	"lunar/datapath/wire/nbd"
)

// Pipe is the name that stands for standard input or output instead of a file.
const Pipe = "-"

// IsStream reports whether path allows only sequential access: it is Pipe, or a named pipe such as
// the shell makes for <(...) and >(...).
func IsStream(path string) bool {
	if path == Pipe {
		return true
	}
	info, err := os.Stat(path)
	return err == nil && info.Mode()&os.ModeNamedPipe != 0
}

// Bounds on the memory that a stream uses.
const (
	streamChunk = 1 << 20 // bytes of one read or write of the image
	streamAhead = 8       // chunks in flight
	// streamHole is the smallest run of zeroes that stays a hole. The node tracks written ranges at
	// this granularity.
	streamHole = 64 << 10
)

// StreamOut writes an image of size bytes to w in raw format. It returns when ctx ends even if w
// blocks; the pending write then lasts until w is closed or the process exits.
func StreamOut(ctx context.Context, from Endpoint, size int64, w io.Writer) error {
	image := newClient(from)
	defer func() { _ = image.Close() }()
	ctx, cancel := context.WithCancel(ctx)
	var readers sync.WaitGroup
	defer readers.Wait()
	defer cancel()
	chunks := make(chan *pendingRead, streamAhead)
	readers.Go(func() {
		defer close(chunks)
		for off := int64(0); off < size; off += streamChunk {
			p := &pendingRead{data: make([]byte, min(streamChunk, size-off)), read: make(chan error, 1)}
			select {
			case chunks <- p:
			case <-ctx.Done():
				return
			}
			readers.Go(func() { p.read <- image.Read(ctx, p.data, off) })
		}
	})
	return writeChunks(ctx, chunks, w)
}

// pendingRead is a chunk of an image that is being read.
type pendingRead struct {
	data []byte
	read chan error // receives the result of the read
}

func writeChunks(ctx context.Context, chunks <-chan *pendingRead, w io.Writer) error {
	for p := range chunks {
		err := <-p.read
		if err == nil {
			err = interruptible(ctx, func() error {
				_, err := w.Write(p.data)
				return err
			})
		}
		if err != nil {
			return err
		}
	}
	return ctx.Err()
}

// interruptible waits for call or for the end of ctx. In the second case call keeps running,
// because I/O on standard input and output cannot be interrupted.
func interruptible(ctx context.Context, call func() error) error {
	done := make(chan error, 1)
	go func() { done <- call() }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func newClient(at Endpoint) *nbd.Client {
	dial := func(ctx context.Context) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", at.Socket)
	}
	return nbd.NewClient(dial, at.Name)
}

// Stream is a raw image that comes through a pipe.
type Stream struct {
	name string
	in   *bufio.Reader

	head     fileHead
	lenient  bool // the user has said that it is raw
	warnings []string
}

// OpenStream peeks at r and refuses formats other than raw, because they need random access. as is
// the format that the user gave, or "". name is used in messages.
func OpenStream(ctx context.Context, name string, r io.Reader, as Format) (*Stream, error) {
	if as != "" && as != Raw {
		return nil, notRawError(name, string(as))
	}
	s := &Stream{name: name, in: bufio.NewReaderSize(r, headSize), lenient: as == Raw}
	var head []byte
	err := interruptible(ctx, func() (err error) {
		head, err = s.in.Peek(headSize)
		return err
	})
	switch {
	case ctx.Err() != nil:
		return nil, ctx.Err()
	case err != nil && !errors.Is(err, io.EOF):
		return nil, readError(name, err)
	case len(head) == 0:
		return nil, api.Errorf(api.Invalid, "%s is empty: it is not an image", name).
			WithHint("the command before the pipe may have failed")
	}
	if s.head = bytes.Clone(head); s.lenient {
		return s, nil
	}
	if wrapping := s.head.describeWrapping(); wrapping != "" {
		return nil, notRawError(name, wrapping)
	}
	for _, x := range unsupportedSignatures {
		if s.head.has(x.at, x.text) {
			return nil, notRawError(name, x.what)
		}
	}
	for _, m := range formatSignatures {
		if s.head.has(m.at, m.text) {
			return nil, notRawError(name, "in the format "+string(m.format))
		}
	}
	return s, nil
}

func notRawError(name, what string) error {
	return api.Errorf(api.Invalid, "%s is %s; only a raw image can be imported from a pipe", name, what).
		WithHint("write it to a file and import that; `--format raw` imports the bytes as they are")
}

// Import writes the stream to an image of imageSize bytes that reads as all zeroes. The stream must
// have exactly size bytes, because only its length reveals that the producer failed. Unless the format raw was
// given, it must also reach the end of its partitions or its file system.
func (s *Stream) Import(ctx context.Context, size, imageSize int64, to Endpoint) error {
	if err := s.fill(ctx, size, imageSize, to); err != nil {
		return err
	}
	disk := &sourceDisk{content: &fileContent{name: s.name, size: size}}
	err := disk.checkRawSize(s.head, s.lenient)
	if err == nil {
		err = disk.warnOfSectors(ctx, to, imageSize)
	}
	s.warnings = disk.warnings
	return err
}

// Warnings returns what the user must know of the image that Import has written.
func (s *Stream) Warnings() []string { return s.warnings }

func (s *Stream) fill(ctx context.Context, size, imageSize int64, to Endpoint) error {
	image := newClient(to)
	defer func() { _ = image.Close() }()
	w := imageWriter{image: image, size: imageSize, free: make(chan []byte, streamAhead)}
	for range streamAhead {
		w.free <- nil
	}
	err := s.copy(ctx, size, &w)
	w.inFlight.Wait()
	if w.failed != nil {
		return w.failed
	}
	return err
}

// copy returns early, without an error of its own, when w has failed.
func (s *Stream) copy(ctx context.Context, size int64, w *imageWriter) error {
	for off := int64(0); off < size; off += streamChunk {
		p := <-w.free
		if p == nil {
			p = make([]byte, streamChunk)
		}
		want := int(min(streamChunk, size-off))
		var n int
		err := interruptible(ctx, func() (err error) {
			n, err = io.ReadFull(s.in, p[:want])
			return err
		})
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF):
			return api.Errorf(api.Invalid, "%s ended after %d bytes of %d", s.name, off+int64(n), size).
				WithHint("nothing was imported: the command before the pipe failed, or --size is wrong")
		case err != nil:
			return readError(s.name, err)
		}
		if !w.write(ctx, p, want, off) {
			return nil
		}
	}
	return s.expectEOF(ctx, size)
}

// expectEOF refuses a stream that is longer than size.
func (s *Stream) expectEOF(ctx context.Context, size int64) error {
	err := interruptible(ctx, func() error {
		_, err := s.in.ReadByte()
		return err
	})
	switch {
	case errors.Is(err, io.EOF):
		return nil
	case err != nil:
		return err
	}
	return api.Errorf(api.Invalid, "%s is longer than %d bytes", s.name, size).
		WithHint("nothing was imported: specify the image's full size with --size")
}

// imageWriter writes chunks to an image concurrently.
type imageWriter struct {
	image    *nbd.Client
	size     int64       // of the image
	free     chan []byte // buffers of streamChunk bytes, nil until first used
	inFlight sync.WaitGroup

	mu     sync.Mutex // guards failed
	failed error
}

// write starts writing the first n bytes of p, and returns p to w.free afterwards. It reports
// whether no write has failed so far.
func (w *imageWriter) write(ctx context.Context, p []byte, n int, off int64) bool {
	if n < streamChunk { // pad the last chunk to whole sectors
		end := int(min(streamChunk, w.size-off))
		clear(p[n:end])
		n = end
	}
	w.inFlight.Go(func() {
		err := w.writeData(ctx, p[:n], off)
		w.mu.Lock()
		w.failed = errors.Join(w.failed, err)
		w.mu.Unlock()
		w.free <- p
	})
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.failed == nil
}

var zeroes [streamHole]byte

// isZero reports whether p, which has at most streamHole bytes, is all zeroes.
func isZero(p []byte) bool { return bytes.Equal(p, zeroes[:len(p)]) }

// writeData writes the parts of p that are not zeroes.
func (w *imageWriter) writeData(ctx context.Context, p []byte, off int64) error {
	from := 0 // start of the data that is not written yet
	for at := 0; at < len(p); at += streamHole {
		unit := p[at:min(at+streamHole, len(p))]
		if !isZero(unit) {
			continue
		}
		if err := w.writeAll(ctx, p[from:at], off+int64(from)); err != nil {
			return err
		}
		from = at + len(unit)
	}
	return w.writeAll(ctx, p[from:], off+int64(from))
}

func (w *imageWriter) writeAll(ctx context.Context, p []byte, off int64) error {
	if len(p) == 0 {
		return nil
	}
	if err := w.image.Write(ctx, p, off); err != nil {
		return fmt.Errorf("write the image at %d: %w", off, err)
	}
	return nil
}
