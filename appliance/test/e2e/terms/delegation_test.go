package terms

import (
	"bytes"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
	"lunar/datapath/readcache"
	"lunar/datapath/volume"
	"lunar/internal/eventually"
)

const cachedSize = 4096

// delegatingSAN has an image with a clone. Node 0 coordinates and writes. Node 1 has the first block in its cache. It
// only reads, so it may use the device on any kernel.
type delegatingSAN struct {
	*testSAN
	images    []*volume.Image
	leaseLost atomic.Bool // of node 1
}

func newDelegatingSAN(t *testing.T) *delegatingSAN {
	t.Helper()
	cache := readcache.New(16*mib, testLogger())
	t.Cleanup(cache.Close)
	s := &delegatingSAN{}
	s.testSAN = newSAN(t, 2, filesystem.XFS, func(n *node) {
		if n.name == "node1" {
			n.options.ReadCache = cache
			n.options.LeaseHolds = func() bool { return !s.leaseLost.Load() }
		}
	})
	s.configure = func(o *coordinator.Options) {
		o.Cluster = "c"
		o.SharedKernel = false
		o.RemoteDelegations = func() bool { return true }
	}
	s.nodes[1].vol.SetCachedBlocks(volume.CacheShared)
	s.beginTerm(0)
	s.nodes[0].create("a", mib)
	first := s.nodes[0].open("a")
	s.must(s.nodes[0].write(first, pattern(mib, 1), 0))
	s.must(s.nodes[0].vol.Clone(ctx, "a", "b"))
	time.Sleep(time.Second) // a region with a recent first write is not delegated, and the next request takes 10 s
	s.images = []*volume.Image{first, s.nodes[1].open("a")}
	eventually.True(t, "a direct read", func() bool {
		before := s.nodes[1].vol.Status().DirectRead.IOs
		_, err := s.nodes[1].read(s.images[1], 0, cachedSize)
		return err == nil && s.nodes[1].vol.Status().DirectRead.IOs > before
	})
	eventually.True(t, "a hit", func() bool { return s.readCached(1) })
	return s
}

// readCached reads the first block through node 1, and reports whether that was a hit.
func (s *delegatingSAN) readCached(wantSeed byte) (hit bool) {
	s.t.Helper()
	n, p := s.nodes[1], make([]byte, cachedSize)
	before := n.vol.Status().CachedRead.IOs
	s.must(n.io(s.images[1], p, func(buf []byte, done func(error)) { s.images[1].ReadCached(0, buf, 0, true, done) }))
	if !bytes.Equal(p, pattern(cachedSize, wantSeed)) {
		s.t.Fatal("WRONG DATA through node 1")
	}
	return n.vol.Status().CachedRead.IOs > before
}

// overwriteInNextTerm removes the clone while no node coordinates, so that no recall follows. It then begins a term
// that only node 0 follows, and an overwrite there.
func (s *delegatingSAN) overwriteInNextTerm() <-chan error {
	s.t.Helper()
	n := s.nodes[0]
	eventually.NoError(s.t, "the end of the old mount", n.dev.InUse)
	m, err := filesystem.Open(n.dev, true)
	s.must(err)
	s.must(errors.Join(m.Remove("b", 0), m.Unmount(ctx, false)))
	c := s.elect(0)
	c.ExpectNoStalls(s.nodes[1].name) // or its silence alone might hold the write
	s.must(n.vol.Follow(ctx, c.linkFor(0)))
	written := make(chan error, 1)
	go func() { written <- n.write(s.images[0], pattern(cachedSize, 2), 0) }()
	return written
}

func TestOverwriteAwaitsOldDelegations(t *testing.T) {
	s := newDelegatingSAN(t)
	s.kill()
	written := s.overwriteInNextTerm()
	select {
	case err := <-written:
		t.Fatalf("an overwrite has ended while another node caches the block: %v", err)
	case <-time.After(500 * time.Millisecond):
	}
	if !s.readCached(1) {
		t.Error("the node has lost its delegation before it followed")
	}
	s.must(s.nodes[1].vol.Follow(ctx, s.elected.linkFor(1)))
	s.must(<-written)
	s.readCached(2)
	s.nodes[0].untilDirect(s.images[0], pattern(cachedSize, 2), 0)
}

func TestHandoverEndsDelegationsButNoGrant(t *testing.T) {
	s := newDelegatingSAN(t)
	for _, n := range s.nodes {
		n.vol.Orphan()
	}
	s.must(s.elected.Handover(ctx))
	if s.readCached(1) { // it needs no coordinator
		t.Error("a hit after the handover")
	}
	s.must(<-s.overwriteInNextTerm())
	s.readCached(2)
	s.must(s.nodes[1].vol.Follow(ctx, s.elected.linkFor(1)))
}

// A node that was expelled unawares still has its delegation, and only the end of its lease stops the hits.
func TestExpelledNodeServesNoHit(t *testing.T) {
	s := newDelegatingSAN(t)
	s.kill()
	written := s.overwriteInNextTerm()
	s.leaseLost.Store(true)
	s.elected.Expel(s.nodes[1].name, 0)
	s.must(<-written)
	s.readCached(2)
	s.must(s.elected.Hello(ctx, s.nodes[1].name, 1))
	s.must(s.nodes[1].vol.Follow(ctx, s.elected.linkFor(1)))
}
