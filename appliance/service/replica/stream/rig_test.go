package stream

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"sync"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/datapath/coordinator"
	"lunar/datapath/layout"
	"lunar/internal/memnet"
	"lunar/internal/memory"
)

const (
	kib  = 1 << 10
	mib  = 1 << 20
	unit = 4 * kib

	ampleMemory = 1 << 30
)

// memFile is an image in memory. It panics at I/O beyond its end.
type memFile struct {
	mu       sync.Mutex
	data     []byte
	durable  []byte
	written  int64
	calls    int
	writeErr error
	syncErr  error
	onWrite  func(ctx context.Context) error
	onSync   func() // after the flush has taken its data
}

func newMemFile(data []byte) *memFile {
	return &memFile{data: slices.Clone(data), durable: slices.Clone(data)}
}

func (f *memFile) part(off, n int64) []byte {
	if off%layout.Sector != 0 || n%layout.Sector != 0 || off+n > int64(len(f.data)) {
		panic("not whole sectors of the file")
	}
	f.calls++
	return f.data[off : off+n]
}

func (f *memFile) ReadAt(_ context.Context, p []byte, off int64) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	copy(p, f.part(off, int64(len(p))))
	return nil
}

func (f *memFile) WriteAt(ctx context.Context, p []byte, off int64) error {
	if f.onWrite != nil {
		if err := f.onWrite(ctx); err != nil {
			return err
		}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.writeErr == nil {
		f.written += int64(copy(f.part(off, int64(len(p))), p))
	}
	return f.writeErr
}

func (f *memFile) Discard(_ context.Context, off, n int64) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	clear(f.part(off, n))
	return nil
}

// Sync reports an error once, as Linux does.
func (f *memFile) Sync(context.Context) (err error) {
	f.mu.Lock()
	if err, f.syncErr = f.syncErr, nil; err == nil {
		copy(f.durable, f.data)
	}
	f.mu.Unlock()
	if f.onSync != nil {
		f.onSync()
	}
	return err
}

func (f *memFile) losePower() {
	f.mu.Lock()
	defer f.mu.Unlock()
	copy(f.data, f.durable)
}

func randomBytes(seed uint64, n int64) []byte {
	p := make([]byte, n)
	rand.NewChaCha8([32]byte{byte(seed), byte(seed >> 8), byte(seed >> 16)}).Read(p)
	return p
}

func change(off, n int64) coordinator.Change {
	return coordinator.Change{Range: layout.Range{Off: off, Len: n}}
}

// testRig joins a sender to a receiver by HTTP. That of newRig belongs in a bubble of synctest.
type testRig struct {
	t          *testing.T
	sources    []SourceImage
	files      []*memFile
	receiver   *Receiver
	checkpoint int64
	opts       SendOptions
	farMemory  *memory.Budget
	// around stands between the server and the receiver.
	around func(w http.ResponseWriter, req *http.Request, serve func())
}

func newRig(t *testing.T) *testRig {
	t.Cleanup(func() { time.Sleep(2 * requestLimit) }) // the bubble's clock stops when the test returns
	l := memnet.Listen()
	return newRigOn(t, l, func(ctx context.Context) (net.Conn, error) { return memnet.Dial(ctx, l.Addr().String()) })
}

func newRigOn(t *testing.T, l net.Listener, dial func(context.Context) (net.Conn, error)) *testRig {
	r := &testRig{t: t, around: func(_ http.ResponseWriter, _ *http.Request, serve func()) { serve() }}
	r.farMemory = memory.NewBudget(ampleMemory)
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		r.around(w, req, func() {
			if err := r.receiver.Serve(w, req); err != nil {
				refusal := api.Errorf(api.CodeOf(err), "%v", err)
				w.WriteHeader(http.StatusConflict)
				json.NewEncoder(w).Encode(refusal)
			}
		})
	})}
	go server.Serve(l)
	transport := &http.Transport{MaxIdleConnsPerHost: MaxConnections,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) { return dial(ctx) }}
	t.Cleanup(func() {
		transport.CloseIdleConnections()
		server.Close()
	})
	r.opts = SendOptions{Client: &http.Client{Transport: transport}, URL: "http://far/batches",
		Memory: memory.NewBudget(ampleMemory),
		Refusal: func(resp *http.Response) error {
			refusal := new(api.Error)
			return errors.Join(refusal, json.NewDecoder(resp.Body).Decode(refusal))
		}}
	return r
}

// add adds an image with the content near, of which the receiver has far.
func (r *testRig) add(basis Basis, near, far []byte, m coordinator.SnapshotMap) *memFile {
	r.sources = append(r.sources, SourceImage{Key: string(rune('a' + len(r.sources))), Size: int64(len(near)),
		Basis: basis, Map: m, Source: &memFile{data: near}})
	r.files = append(r.files, newMemFile(far))
	return r.files[len(r.files)-1]
}

// addNew adds an image that is all data, and that the receiver lacks.
func (r *testRig) addNew(data []byte) *memFile {
	m := coordinator.SnapshotMap{Data: []coordinator.Change{change(0, int64(len(data)))}}
	return r.add(Empty, data, make([]byte, len(data)), m)
}

// open makes both ends, from the last checkpoint on.
func (r *testRig) open() *Sender {
	r.t.Helper()
	var sinks []SinkImage
	for i, s := range r.sources {
		sinks = append(sinks, SinkImage{Key: s.Key, Size: s.Size, Sink: r.files[i]})
	}
	var err error
	r.opts.From = r.checkpoint
	r.receiver, err = NewReceiver(sinks, ReceiveOptions{From: r.checkpoint, Memory: r.farMemory,
		Checkpoint: func(_ context.Context, position int64) error {
			r.checkpoint = position
			return nil
		}})
	if err != nil {
		r.t.Fatal(err)
	}
	s, err := NewSender(r.sources, r.opts)
	if err != nil {
		r.t.Fatal(err)
	}
	return s
}

// transfer sends the rest, and checks that the receiver durably has the same.
func (r *testRig) transfer() Counts {
	r.t.Helper()
	return r.finish(r.open())
}

// finish is transfer with a sender from open.
func (r *testRig) finish(s *Sender) Counts {
	r.t.Helper()
	if err := s.Run(r.t.Context()); err != nil {
		r.t.Fatal(err)
	}
	if err := r.receiver.Finish(r.t.Context()); err != nil {
		r.t.Fatal(err)
	}
	for i, s := range r.sources {
		if !bytes.Equal(s.Source.(*memFile).data, r.files[i].durable) {
			r.t.Fatalf("image %d with basis %d differs", i, s.Basis)
		}
	}
	if near, far := s.Counts(), r.receiver.Counts(); near.Waiting != 0 || far.Waiting != 0 {
		r.t.Fatalf("bytes are still waiting: %+v, %+v", near, far)
	}
	return s.Counts()
}

// deliver hands the receiver one batch.
func (r *testRig) deliver(b *spanBatch) error {
	_, err := r.receiver.receive(r.t.Context(), encoded(b, r.receiver.row, false))
	return err
}

// dataBatch returns a batch that writes all of its span to the first image.
func dataBatch(off, n int64) *spanBatch {
	span := layout.Range{Off: off, Len: n}
	return &spanBatch{span: span, frames: []wireFrame{{dataFrame, 0, span}}, contents: bytes.Repeat([]byte{7}, int(n))}
}

func wantCode(t *testing.T, err error, code api.Code) {
	t.Helper()
	if err == nil || api.CodeOf(err) != code {
		t.Fatalf("got %v, want an error of code %v", err, code)
	}
}

func encoded(b *spanBatch, row *imageRow, compress bool) []byte {
	body, _ := b.encode(row, compress)
	return body
}
