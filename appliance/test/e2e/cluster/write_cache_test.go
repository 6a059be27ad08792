package cluster

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"slices"
	"testing"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/seeds"
)

// cachedRegion is the size of each write in these tests, in bytes.
const cachedRegion = 64 << 10

// cacheRig has nodes without a volume, whose kernels write to the disk directly.
type cacheRig struct {
	*lab.Cluster
	t    *testing.T
	ctx  context.Context
	file *os.File // behind the first node's disk
}

func newCacheRig(t *testing.T, config lab.ClusterConfig) *cacheRig {
	ctx, l := labtest.Open(t, testLimit, "blkdiscard")
	config.Apart = true
	config.Size = 16 * mib
	config.Lease = "60s"
	config.Caches = &lab.CacheConfig{Seed: seeds.One(t), Atomic: 512}
	c, err := l.Cluster(ctx, config)
	labtest.Check(t, err)
	r := &cacheRig{Cluster: c, t: t, ctx: ctx, file: c.LUN()}
	if config.Mirror {
		r.file = c.Nodes[0].Disks[0].File
	}
	return r
}

// shell runs a script on a node, whose disk is $1.
func (r *cacheRig) shell(n *lab.ClusterNode, format string, args ...any) string {
	r.t.Helper()
	out, err := n.Host.Shell(r.ctx, fmt.Sprintf(format, args...), n.Path.Path)
	labtest.Check(r.t, err)
	return out
}

// write fills a region with a letter, with dd's output flags.
func (r *cacheRig) write(n *lab.ClusterNode, region int, letter byte, flags string) {
	r.t.Helper()
	r.shell(n, `tr '\0' %c </dev/zero | dd of=$1 bs=%d seek=%d count=1 iflag=fullblock oflag=%s`,
		letter, cachedRegion, region, flags)
}

func (r *cacheRig) wantRead(n *lab.ClusterNode, region int, letter byte) {
	r.t.Helper()
	got := r.shell(n, "dd if=$1 bs=%d skip=%d count=1 iflag=direct", cachedRegion, region)
	if count := bytes.Count([]byte(got), []byte{letter}); count != cachedRegion {
		r.t.Fatalf("%s reads %d of %d bytes %q in region %d", n.Name, count, cachedRegion, letter, region)
	}
}

// lostSectors counts the sectors of a region that hold old instead of written. It fails on any other content.
func (r *cacheRig) lostSectors(region int, old, written byte) (lost int64) {
	r.t.Helper()
	data := make([]byte, cachedRegion)
	_, err := r.file.ReadAt(data, int64(region)*cachedRegion)
	labtest.Check(r.t, err)
	for sector := range slices.Chunk(data, 512) {
		switch {
		case bytes.Count(sector, []byte{old}) == len(sector):
			lost++
		case bytes.Count(sector, []byte{written}) != len(sector):
			r.t.Fatalf("a sector of region %d holds neither %q nor %q: %q", region, old, written, sector)
		}
	}
	return lost
}

func TestLocalDiskLosesItsCacheOnOwnKernels(t *testing.T) {
	r := newCacheRig(t, lab.ClusterConfig{Mirror: true, Nodes: 1})
	n := r.Nodes[0]
	cut := func() {
		labtest.Check(t, n.PowerOff(r.ctx))
		labtest.Check(t, n.Host.PowerOn(r.ctx))
	}

	r.write(n, 0, 'a', "direct,dsync")
	cut()
	r.wantRead(n, 0, 'a')

	r.write(n, 1, 'b', "direct")
	r.shell(n, "sync $1")
	r.write(n, 0, 'c', "direct")
	r.wantRead(n, 0, 'c')
	cut()
	r.wantRead(n, 1, 'b')
	lost, counted := r.lostSectors(0, 'a', 'c'), r.CacheLosses().LocalDisks
	if lost == 0 || counted.Bytes != 512*lost || counted.Writes == 0 {
		t.Errorf("the unflushed write has lost %d sectors, and the lab counts %v", lost, counted)
	}

	r.shell(n, "blkdiscard --force --offset %d --length %[1]d $1", cachedRegion)
	r.wantRead(n, 1, 0)
	labtest.Check(t, n.PowerOff(r.ctx))
	if r.lostSectors(1, 'b', 0) == 0 {
		t.Error("the unflushed discard has survived")
	}
	t.Log(r.CacheLosses())
}

func TestSharedLUNLosesItsCacheOnOwnKernels(t *testing.T) {
	r := newCacheRig(t, lab.ClusterConfig{OwnKernels: true, Nodes: 2})
	writer, survivor := r.Nodes[0], r.Nodes[1]

	r.write(writer, 0, 'a', "direct")
	labtest.Check(t, writer.PowerOff(r.ctx))
	r.wantRead(survivor, 0, 'a')
	if !r.LUNCache().Dirty() {
		t.Fatal("the LUN's cache has not outlived a node")
	}
	r.shell(survivor, "sync $1")
	if r.LUNCache().Dirty() {
		t.Fatal("a flush has not covered another node's write")
	}

	r.write(survivor, 1, 'b', "direct")
	r.Blackout()
	if lost := r.lostSectors(0, 0, 'a'); lost != 0 {
		t.Errorf("the flushed write has lost %d sectors", lost)
	}
	if lost, counted := r.lostSectors(1, 0, 'b'), r.CacheLosses().LUNs; lost == 0 || counted.Bytes != 512*lost {
		t.Errorf("the unflushed write has lost %d sectors, and the lab counts %v", lost, counted)
	}
	t.Log(r.CacheLosses())
}
