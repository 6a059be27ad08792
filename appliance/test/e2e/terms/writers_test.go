package terms

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
	"lunar/datapath/volume"
	"lunar/internal/bars"
)

// slotSize is the size of one write. Each slot is written by one writer and read by all.
const slotSize = 4096

// slotVersions holds the last begun and the last acknowledged version of a slot. Version 0 is a
// hole.
type slotVersions struct {
	begun, acked atomic.Uint64
	unmaps       sync.Map      // versions that are an unmap
	lastWrite    atomic.Uint64 // the last begun version that is neither an unmap nor a swap
}

// writerGroup writes, reads, unmaps and swaps slots of one image through all nodes. A read must
// return a version between the last acknowledged before it began and the last begun before it ended
// (ReadAfterWrite).
type writerGroup struct {
	s     *testSAN
	ims   []*volume.Image
	slots []slotVersions
	quit  atomic.Bool
	all   sync.WaitGroup

	mixed   bool // unmaps and swaps too
	count   atomic.Int64
	longest atomic.Int64 // ns; of all operations
	failed  atomic.Pointer[error]
}

// startWriters starts the given number of writers on each node.
func (s *testSAN) startWriters(ims []*volume.Image, each int) *writerGroup {
	return s.start(&writerGroup{ims: ims}, each)
}

func (s *testSAN) start(w *writerGroup, each int) *writerGroup {
	s.t.Helper()
	w.s = s
	s.t.Cleanup(w.end) // before the engines close, if the test fails
	w.slots = make([]slotVersions, int(w.ims[0].Size()/slotSize))
	for i := range each * len(s.nodes) {
		w.all.Go(func() { w.run(i, each*len(s.nodes)) })
	}
	return w
}

func (w *writerGroup) end() {
	w.quit.Store(true)
	w.all.Wait()
}

// stop ends the writers and verifies every slot on every node.
func (w *writerGroup) stop() {
	w.s.t.Helper()
	w.end()
	if err := w.failed.Load(); err != nil {
		w.s.t.Fatal(*err)
	}
	for i, n := range w.s.nodes {
		if err := w.readAll(n, w.ims[i]); err != nil {
			w.s.t.Fatal(err)
		}
	}
	if w.count.Load() == 0 {
		w.s.t.Error("nothing was done")
	}
}

func (w *writerGroup) run(i, of int) {
	rng := rand.New(rand.NewPCG(uint64(i), 0x7e))
	n, im := w.s.nodes[i%len(w.s.nodes)], w.ims[i%len(w.ims)]
	for !w.quit.Load() {
		own, other := rng.IntN(len(w.slots)/of)*of+i, rng.IntN(len(w.slots))
		began := time.Now()
		err := w.step(rng, n, im, own, other)
		took := time.Since(began)
		for was := w.longest.Load(); int64(took) > was && !w.longest.CompareAndSwap(was, int64(took)); was = w.longest.Load() {
		}
		if err != nil {
			err = fmt.Errorf("%s: after %v: %w", n.name, took, err)
			w.failed.CompareAndSwap(nil, &err)
			return
		}
		w.count.Add(1)
	}
}

func (w *writerGroup) step(rng *rand.Rand, n *node, im *volume.Image, own, other int) error {
	dice := rng.IntN(100)
	switch {
	case dice < 50:
		return w.read(n, im, other)
	case !w.mixed || dice < 85:
		return w.write(n, im, own)
	case dice < 90:
		return w.swap(n, im, own)
	case dice < 97:
		return w.unmap(im, own)
	}
	return im.Sync()
}

// content returns a slot's content, recognisable in each sector.
func content(k int, version uint64) []byte {
	p := make([]byte, slotSize)
	if version == 0 {
		return p
	}
	for s := 0; s < len(p); s += 512 {
		binary.LittleEndian.PutUint64(p[s:], uint64(k)<<16|uint64(s)|1<<63)
		binary.LittleEndian.PutUint64(p[s+8:], version)
	}
	return p
}

func (w *writerGroup) write(n *node, im *volume.Image, k int) error {
	v := w.slots[k].begun.Add(1)
	w.slots[k].lastWrite.Store(v)
	err := n.write(im, content(k, v), int64(k)*slotSize)
	w.slots[k].acked.Store(v)
	return err
}

func (w *writerGroup) unmap(im *volume.Image, k int) error {
	v := w.slots[k].begun.Load() + 1
	w.slots[k].unmaps.Store(v, true)
	w.slots[k].begun.Store(v)
	err := im.Discard(int64(k)*slotSize, slotSize)
	w.slots[k].acked.Store(v)
	return err
}

// swap compares with what this writer wrote last, and so has to match.
func (w *writerGroup) swap(n *node, im *volume.Image, k int) error {
	v := w.slots[k].acked.Load()
	now := content(k, v)
	if _, unmapped := w.slots[k].unmaps.Load(v); unmapped {
		now = content(k, 0)
	}
	w.slots[k].begun.Store(v + 1)
	at, err := n.swap(im, now, content(k, v+1), int64(k)*slotSize)
	if errors.Is(err, protocol.ErrOutcome) {
		p, err := n.read(im, int64(k)*slotSize, slotSize)
		switch {
		case err != nil:
			return err
		case bytes.Equal(p, now):
			return nil
		case !bytes.Equal(p, content(k, v+1)):
			return fmt.Errorf("Once: slot %d, version %d: neither what was there nor what was written", k, v)
		}
		w.slots[k].acked.Store(v + 1)
		return nil
	}
	if err == nil && at >= 0 {
		err = fmt.Errorf("Atomic: slot %d, version %d differs at %d", k, v, at)
	}
	w.slots[k].acked.Store(v + 1)
	return err
}

func (w *writerGroup) read(n *node, im *volume.Image, k int) error {
	low := w.slots[k].acked.Load()
	p, err := n.read(im, int64(k)*slotSize, slotSize)
	high := w.slots[k].begun.Load()
	if err != nil {
		return err
	}
	return w.check(n, k, p, low, high)
}

// readAll checks every slot, when nothing is written any more.
func (w *writerGroup) readAll(n *node, im *volume.Image) error {
	const step = 64
	for first := 0; first < len(w.slots); first += step {
		p, err := n.read(im, int64(first)*slotSize, step*slotSize)
		for k := first; err == nil && k < first+step; k++ {
			err = w.check(n, k, p[(k-first)*slotSize:][:slotSize], w.slots[k].acked.Load(), w.slots[k].begun.Load())
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// check verifies that p is a version of slot k between low and high. As on any disk, a read that overlaps a plain write
// in time may get each sector from another of those versions.
func (w *writerGroup) check(n *node, k int, p []byte, low, high uint64) error {
	var versions [][]byte
	for v := low; v <= high; v++ {
		want := content(k, v)
		if _, unmapped := w.slots[k].unmaps.Load(v); unmapped {
			want = content(k, 0)
		}
		versions = append(versions, want)
	}
	unit := slotSize
	if w.slots[k].lastWrite.Load() > low {
		unit = 512
	}
	for at := 0; at < slotSize; at += unit {
		if !slices.ContainsFunc(versions, func(want []byte) bool { return bytes.Equal(p[at:at+unit], want[at:at+unit]) }) {
			return fmt.Errorf("ReadAfterWrite: slot %d on %s may have the versions %d to %d, and its sectors begin with %x",
				k, n.name, low, high, sectorHeads(p))
		}
	}
	return nil
}

func sectorHeads(p []byte) (heads [][]byte) {
	for sector := range slices.Chunk(p, 512) {
		heads = append(heads, sector[:16])
	}
	return heads
}

func TestOnlyAConcurrentWriteMayTearARead(t *testing.T) {
	for name, c := range map[string]struct {
		tail, low, lastWrite uint64
		valid                bool
	}{
		"during a write": {tail: 1, low: 1, lastWrite: 2, valid: true},
		"after a write":  {tail: 1, low: 2, lastWrite: 2},
		"during a swap":  {tail: 1, low: 1, lastWrite: 1},
		"a stale sector": {tail: 0, low: 1, lastWrite: 2},
	} {
		w := &writerGroup{slots: make([]slotVersions, 1)}
		w.slots[0].lastWrite.Store(c.lastWrite)
		torn := slices.Concat(content(0, 2)[:slotSize-512], content(0, c.tail)[slotSize-512:])
		if err := w.check(&node{}, 0, torn, c.low, 2); (err == nil) != c.valid {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// reset returns the longest operation so far and clears it.
func (w *writerGroup) reset() time.Duration { return time.Duration(w.longest.Swap(0)) }

// fill writes all of an image, so that all I/O may be direct.
func (n *node) fill(im *volume.Image) {
	n.s.t.Helper()
	zero := make([]byte, mib)
	for off := int64(0); off < im.Size(); off += mib {
		n.s.must(n.write(im, zero, off))
	}
}

// TestFailoverDoesNotStallDirectIO cuts the coordinator's power every 200 ms while three nodes
// write: directly, redirected, and through the file on the coordinator's node, which waits for the
// next term. The bar is 100 ms beyond that wait.
func TestFailoverDoesNotStallDirectIO(t *testing.T) {
	s := newSAN(t, 3, filesystem.XFS)
	s.beginTerm(0)
	s.nodes[0].create("direct", 8*mib)
	s.nodes[0].create("thin", 32*mib)
	direct, thin := s.openAll("direct"), s.openAll("thin")
	s.nodes[0].fill(direct[0])
	d, m := s.startWriters(direct, 1), s.start(&writerGroup{ims: thin, mixed: true}, 1)
	time.Sleep(500 * time.Millisecond)
	calm, calmMixed := d.reset(), m.reset()
	var elections, gap time.Duration
	const terms = 15
	for i := range terms {
		began := time.Now()
		s.kill()
		s.beginTerm((i + 1) % 3)
		took := time.Since(began)
		elections += took
		gap = max(gap, took)
		time.Sleep(200*time.Millisecond - min(took, 150*time.Millisecond))
	}
	stall, stallMixed := d.reset(), m.reset()
	t.Logf("%d terms, %v without a coordinator on average, %v at most; longest direct I/O %v (%v before), longest other %v (%v before); %d and %d operations",
		terms, (elections / terms).Round(time.Millisecond), gap, stall, calm, stallMixed, calmMixed, d.count.Load(), m.count.Load())
	d.stop()
	m.stop()
	bars.PromiseWithMargin(t, "the longest direct I/O", stall, 100*time.Millisecond+calm+gap, 5*time.Second)
}
