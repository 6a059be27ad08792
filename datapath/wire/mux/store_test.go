package mux

import (
	"bytes"
	"context"
	"maps"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"lunar/datapath/protocol"
	"lunar/datapath/wire/nbd"
)

const (
	sector       = 512
	imageSize    = 4 << 30
	missingImage = 1 << 20
)

// store holds sparse images in memory. Images with odd IDs have a Carrier, and the others need workers.
type store struct {
	lanes  []lane
	size   atomic.Int64
	opened atomic.Int32
	hook   atomic.Pointer[func(context.Context, access) error]

	mu      sync.Mutex
	sectors map[sectorKey][]byte
}

type sectorKey struct {
	volume string
	image  protocol.ImageID
	off    int64
}

// access is an operation on an export.
type access struct {
	nbd.Name
	kind        frameKind
	data        []byte
	off, length int64
	fua         bool
}

// before has hook called before each access. An error fails the access.
func (s *store) before(hook func(context.Context, access) error) { s.hook.Store(&hook) }

func (s *store) open(_ context.Context, text string, _ nbd.Peer) (nbd.Export, error) {
	name := must(nbd.ParseName(text))
	if name.Image == missingImage {
		return nil, unix.ENOENT
	}
	s.opened.Add(1)
	return &export{store: s, name: name}, nil
}

type export struct {
	nbd.Export
	store  *store
	name   nbd.Name
	closed atomic.Bool
}

func (x *export) do(ctx context.Context, a access) error {
	s := x.store
	a.Name = x.name
	if hook := s.hook.Load(); hook != nil {
		if err := (*hook)(ctx, a); err != nil {
			return err
		}
	}
	if x.closed.Load() {
		panic("violation: an export was closed during an operation")
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if a.kind == kindUnmap {
		maps.DeleteFunc(s.sectors, func(k sectorKey, _ []byte) bool {
			return k.volume == a.Volume && k.image == a.Image && k.off >= a.off && k.off < a.off+a.length
		})
	}
	for i := 0; i < len(a.data); i += sector {
		key, p := sectorKey{a.Volume, a.Image, a.off + int64(i)}, a.data[i:i+sector]
		if a.kind == kindWrite {
			s.sectors[key] = bytes.Clone(p)
		} else {
			clear(p[copy(p, s.sectors[key]):])
		}
	}
	return nil
}

func (x *export) Size() int64                     { return x.store.size.Load() }
func (x *export) Info() nbd.Info                  { return nbd.Info{Block: sector} }
func (x *export) Flush(ctx context.Context) error { return x.do(ctx, access{kind: kindFlush}) }

func (x *export) Read(ctx context.Context, p []byte, off int64) error {
	return x.do(ctx, access{kind: kindRead, data: p, off: off})
}

func (x *export) Write(ctx context.Context, p []byte, off int64, fua bool) error {
	return x.do(ctx, access{kind: kindWrite, data: p, off: off, fua: fua})
}

func (x *export) WriteZeroes(ctx context.Context, off, n int64, _ nbd.ZeroOptions) error {
	return x.do(ctx, access{kind: kindUnmap, off: off, length: n})
}

func (x *export) Close() error {
	x.closed.Store(true)
	x.store.opened.Add(-1)
	return nil
}

func (x *export) Carrier(laneIndex int, done func([]*protocol.Transfer)) nbd.Carrier {
	if x.name.Image%2 == 0 || laneIndex == protocol.AnyLane {
		return nil
	}
	return carrier{x, x.store.lanes[laneIndex], done}
}

type carrier struct {
	export *export
	lane   lane
	done   func([]*protocol.Transfer)
}

func (k carrier) Start(batch []*protocol.Transfer) []*protocol.Transfer {
	for _, t := range batch {
		go func() {
			a := access{kind: kindRead, data: t.Buf, off: t.Off, fua: t.FUA}
			if t.Write {
				a.kind = kindWrite
			}
			t.Done = k.export.do(protocol.WithLimit(context.Background(), t.Limit), a) == nil
			post(k.lane, func() { k.done([]*protocol.Transfer{t}) })
		}()
	}
	return nil
}

// gate holds accesses as a stalled disk does: a cancellation does not end them.
type gate struct {
	cluster *cluster
	entered atomic.Int32
	open    func()
}

func (c *cluster) stall(match func(access) bool) *gate {
	closed, open := context.WithCancel(c.t.Context())
	g := &gate{cluster: c, open: open}
	c.store.before(func(_ context.Context, a access) error {
		if match(a) {
			g.entered.Add(1)
			<-closed.Done()
		}
		return nil
	})
	return g
}

func everything(access) bool { return true }

func (g *gate) await(n int) {
	g.cluster.t.Helper()
	g.cluster.await("operations at the disk", func() bool { return int(g.entered.Load()) >= n })
}

// pattern returns data that begins with id and differs at each position.
func pattern(id, length int) []byte {
	p := make([]byte, length)
	for i := 0; i < length; i += 8 {
		be.PutUint64(p[i:], uint64(i)<<32|uint64(id))
	}
	return p
}

func (c *cluster) expectData(d *DataPath, id int, want []byte) {
	c.t.Helper()
	got := bytes.Repeat([]byte{0xee}, len(want))
	expect(c.t, d.Read(c.t.Context(), image(id), got, 0), nil)
	if !bytes.Equal(got, want) {
		c.t.Fatalf("image %d has the wrong data in its first %d bytes", id, len(want))
	}
}

func (c *cluster) roundTrip(d *DataPath, id int) {
	c.t.Helper()
	expect(c.t, d.Write(c.t.Context(), image(id), pattern(id, 4096), 0, false), nil)
	c.expectData(d, id, pattern(id, 4096))
}
