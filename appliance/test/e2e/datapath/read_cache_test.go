package datapath

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/readcache"
	"lunar/datapath/uring"
	"lunar/datapath/volume"
	"lunar/internal/eventually"
)

const (
	cacheBlock      = readcache.BlockSize
	cachedImageSize = 3 * mib
	// readsToHit is the number of reads after which a block that may be cached has been hit, with some to spare.
	readsToHit = 6
)

// cacheUse is one of the ways in which a node caches blocks.
type cacheUse struct {
	name           string
	shared, remote bool
}

var (
	privateBlocks  = cacheUse{name: "private"}
	sharedLocally  = cacheUse{name: "shared", shared: true}
	sharedRemotely = cacheUse{name: "remote", shared: true, remote: true}
)

// cachingNode is a node with a read cache.
type cachingNode struct {
	*node
	cacheUse  cacheUse
	leaseLost atomic.Bool
	diskReads atomic.Int64
	// catchNext makes a lane hand the completion of the next such operation to caught, instead of reporting it.
	catchNext atomic.Pointer[uring.Op]
	caught    chan func()
}

type cachingLane struct {
	*uring.Ring
	n *cachingNode
}

func (l cachingLane) Submit(op *uring.Op) {
	if op.Code == uring.Read && len(op.Buf) >= 2*cacheBlock { // probes of the disk are shorter
		l.n.diskReads.Add(1)
	}
	if like := l.n.catchNext.Load(); like != nil && like.Code == op.Code && len(like.Buf) == len(op.Buf) {
		l.n.catchNext.Store(nil)
		done := op.Done
		op.Done = func(op *uring.Op) {
			op.Done = done
			l.n.caught <- func() { l.n.must(l.Post(func() { done(op) })) }
		}
	}
	l.Ring.Submit(op)
}

// withReadCache gives a node and its coordinator a cache, which outlasts them.
func withReadCache(t *testing.T) nodeOption {
	store := readcache.New(32*mib, discardLogger())
	t.Cleanup(store.Close)
	return func(n *node) {
		n.options.ReadCache = store
		n.term.ReadCache = store
		n.term.RemoteDelegations = func() bool { return true }
	}
}

func startCaching(t *testing.T, use cacheUse, settings ...nodeOption) *cachingNode {
	n := &cachingNode{cacheUse: use, caught: make(chan func(), 1)}
	settings = append(settings, withReadCache(t),
		wrapLanes(func(_ int, r *uring.Ring) volume.Lane { return cachingLane{r, n} }),
		func(plain *node) {
			plain.remote = use.remote
			plain.term.SoleWriter = use.remote // a node without a kernel of its own must not write to the device
			plain.options.LeaseHolds = func() bool { return !n.leaseLost.Load() }
		})
	n.node = start(t, scratchDevice(t, filesystem.XFS, 400*mib).Path, 1, settings...)
	n.vol.SetCachedBlocks(volume.CacheAll)
	if use.shared {
		n.vol.SetCachedBlocks(volume.CacheShared)
	}
	return n
}

func forEachCacheUse(t *testing.T, test func(t *testing.T, n *cachingNode)) {
	for _, use := range []cacheUse{privateBlocks, sharedLocally, sharedRemotely} {
		t.Run(use.name, func(t *testing.T) { test(t, startCaching(t, use)) })
	}
}

// distinctBlocks returns data in which no two blocks are equal.
func distinctBlocks(size int, seed byte) []byte {
	p := bytes.Repeat([]byte{seed}, size)
	for off := 0; off < size; off += 512 {
		copy(p[off:], fmt.Sprint(off))
	}
	return p
}

// store creates an image and leaves it closed.
func (n *cachingNode) store(path string, data []byte) {
	n.t.Helper()
	im := n.create(path, int64(len(data)))
	write(n.t, im, data, 0)
	n.must(im.Close(ctx))
}

func (n *cachingNode) openClone(from, to string) *volume.Image {
	n.t.Helper()
	n.must(n.vol.Clone(ctx, from, to))
	return n.open(to)
}

// cachedImage returns a new image and its content. The first two blocks of each MiB are in the cache.
func (n *cachingNode) cachedImage(path string) (im *volume.Image, model []byte) {
	n.t.Helper()
	model = distinctBlocks(cachedImageSize, 1)
	if n.cacheUse.shared {
		n.store(path+".template", model)
		im = n.openClone(path+".template", path)
	} else {
		n.store(path, model)
		im = n.open(path)
	}
	for off := int64(0); off < cachedImageSize; off += mib {
		n.awaitHit(im, off, model[off:][:2*cacheBlock])
	}
	return im, model
}

// startCachedRead begins a read through the cache. got has the data once result has delivered nil.
func (n *node) startCachedRead(im *volume.Image, off int64, size int, retain bool) (got []byte, result <-chan error) {
	got = make([]byte, size)
	return got, n.startChange(got, func(lane int, p []byte, done func(error)) {
		im.ReadCached(lane, p, off, retain, func(err error) {
			copy(got, p)
			done(err)
		})
	})
}

func (n *node) cacheHits() int64 { return n.vol.Status().CachedRead.IOs }

// readHits reads through the cache, checks the data, and reports whether the cache has served it.
func (n *cachingNode) readHits(im *volume.Image, off int64, want []byte) bool {
	n.t.Helper()
	before := n.cacheHits()
	got, result := n.startCachedRead(im, off, len(want), true)
	n.must(<-result)
	hit := n.cacheHits() > before
	if !bytes.Equal(got, want) {
		n.t.Fatalf("%s has wrong data at %d; hit: %v", im.Path(), off, hit)
	}
	return hit
}

func (n *cachingNode) awaitHit(im *volume.Image, off int64, want []byte) {
	n.t.Helper()
	eventually.True(n.t, "a hit", func() bool { return n.readHits(im, off, want) })
}

func (n *cachingNode) expectMisses(when string, im *volume.Image, off int64, want []byte) {
	n.t.Helper()
	for range readsToHit {
		if n.readHits(im, off, want) {
			n.t.Fatalf("a hit %s", when)
		}
	}
}

func TestReadCacheIsSharedByClones(t *testing.T) {
	for _, use := range []cacheUse{sharedLocally, sharedRemotely} {
		t.Run(use.name, func(t *testing.T) {
			n := startCaching(t, use)
			a, model := n.cachedImage("a")
			b := n.openClone("a.template", "b")
			n.awaitHit(b, mib+mib/2, model[mib+mib/2:][:cacheBlock]) // b now has its delegations
			before := n.diskReads.Load()
			if !n.readHits(b, 0, model[:2*cacheBlock]) || !n.readHits(b, mib+512, model[mib+512:][:cacheBlock]) {
				t.Error("a clone misses what another has read")
			}
			if reads := n.diskReads.Load() - before; reads != 0 {
				t.Errorf("%d reads of the disk", reads)
			}
			n.must(a.Close(ctx))
			if n.readHits(b, 0, model[:2*cacheBlock]) {
				t.Error("an entry has outlasted the image that has filled it")
			}
		})
	}
}

// cacheChanges change the first two blocks of an image and of its model, or move them.
var cacheChanges = map[string]func(n *cachingNode, im *volume.Image, model []byte){
	"write": func(n *cachingNode, im *volume.Image, model []byte) { rewrite(n, im, model, 0, cacheBlock) },
	"partial write": func(n *cachingNode, im *volume.Image, model []byte) {
		rewrite(n, im, model, cacheBlock+512, 512)
	},
	"write of another node": func(n *cachingNode, im *volume.Image, model []byte) {
		copy(model, pattern(cacheBlock, 2))
		n.openAsNeighbour(im.Path()).write(model[:cacheBlock], 0)
	},
	"WriteBytes": func(n *cachingNode, im *volume.Image, model []byte) {
		copy(model[cacheBlock-2:], "bytes")
		n.must(<-n.startChange(make([]byte, 512), func(lane int, _ []byte, done func(error)) {
			im.WriteBytes(lane, []byte("bytes"), cacheBlock-2, done)
		}))
	},
	"UNMAP": func(n *cachingNode, im *volume.Image, model []byte) {
		clear(model[:mib])
		n.must(im.Discard(0, mib))
	},
	"COMPARE AND WRITE": func(n *cachingNode, im *volume.Image, model []byte) {
		expect := bytes.Clone(model[:512])
		copy(model, pattern(512, 2))
		n.must(<-n.startChange(model[:512], func(lane int, p []byte, done func(error)) {
			im.CompareAndWrite(lane, expect, p, 0, false, func(_ int, err error) { done(err) })
		}))
	},
	"EXTENDED COPY": func(n *cachingNode, im *volume.Image, model []byte) {
		copy(model[:mib], model[2*mib:])
		n.must(n.copyFrom(0, im, im, 2*mib, 0, mib))
	},
}

func rewrite(n *cachingNode, im *volume.Image, model []byte, off int64, size int) {
	n.t.Helper()
	copy(model[off:], pattern(size, model[off+int64(size)-1]+1))
	write(n.t, im, model[off:][:size], off)
}

func TestReadCacheFollowsChanges(t *testing.T) {
	forEachCacheUse(t, func(t *testing.T, n *cachingNode) {
		for name, change := range cacheChanges {
			im, model := n.cachedImage(name)
			change(n, im, model)
			if n.readHits(im, 0, model[:2*cacheBlock]) {
				t.Errorf("%s: a hit after the change", name)
			}
			if !n.readHits(im, mib, model[mib:][:2*cacheBlock]) {
				t.Errorf("%s: another region has left the cache", name)
			}
			for range readsToHit {
				n.readHits(im, 0, model[:2*cacheBlock])
			}
		}
	})
}

func TestReadCacheDropsTheNeighborsOfAFirstWrite(t *testing.T) {
	for _, use := range []cacheUse{sharedLocally, sharedRemotely} {
		t.Run(use.name, func(t *testing.T) {
			n := startCaching(t, use)
			im, model := n.cachedImage("a")
			rewrite(n, im, model, 3*cacheBlock, cacheBlock)
			n.expectMisses("on blocks that a fill has moved", im, 0, model[:2*cacheBlock])
		})
	}
}

func TestReadCacheAcrossSnapshots(t *testing.T) {
	for _, use := range []cacheUse{privateBlocks, sharedLocally, sharedRemotely} {
		t.Run(use.name, func(t *testing.T) {
			var copyBeforeWrite atomic.Bool
			n := startCaching(t, use, func(n *node) { n.term.CopyBeforeWrite = copyBeforeWrite.Load })
			for _, path := range []string{"reflink", "copy-before-write"} {
				copyBeforeWrite.Store(path != "reflink")
				im, model := n.cachedImage(path)
				saved := bytes.Clone(model)
				n.snapshot(path, path)
				n.must(n.vol.AwaitSnapshots(ctx, func(protocol.Snapshot) bool { return true }))
				for range readsToHit {
					n.readHits(im, 0, model[:2*cacheBlock])
				}
				rewrite(n, im, model, 0, cacheBlock)
				for range readsToHit {
					n.readHits(im, 0, model[:2*cacheBlock])
				}
				n.must(im.Close(ctx))
				n.must(n.vol.Revert(ctx, path, path))
				im = n.open(path)
				for range readsToHit {
					n.readHits(im, 0, saved[:2*cacheBlock])
				}
			}
		})
	}
}

func TestReadCacheAcrossResizes(t *testing.T) {
	forEachCacheUse(t, func(t *testing.T, n *cachingNode) {
		im, model := n.cachedImage("a")
		const last = cachedImageSize - cacheBlock
		n.awaitHit(im, last, model[last:])
		n.must(n.vol.Resize(ctx, "a", 2*cachedImageSize, false))
		n.readHits(im, last, append(bytes.Clone(model[last:]), make([]byte, cacheBlock)...))
		n.must(im.Close(ctx))
		n.must(n.vol.Resize(ctx, "a", mib+512, true))
		n.must(n.vol.Resize(ctx, "a", cachedImageSize, false))
		clear(model[mib+512:])
		im = n.open("a")
		for off := int64(0); off < cachedImageSize; off += mib {
			n.readHits(im, off, model[off:][:2*cacheBlock])
		}
	})
}

func TestReadCacheDropsDefragmentedBlocks(t *testing.T) {
	for _, use := range []cacheUse{sharedLocally, sharedRemotely} {
		t.Run(use.name, func(t *testing.T) {
			n := startCaching(t, use, func(n *node) { n.term.AllocationUnit = func() int64 { return cacheBlock } })
			model := distinctBlocks(mib, 1)
			n.store("template", model)
			crowded := n.openClone("template", "crowded")
			for off := int64(0); off < mib/4; off += 2 * cacheBlock {
				rewrite(n, crowded, model, off, cacheBlock)
			}
			im := n.openClone("crowded", "a")
			want, address := model[:2*cacheBlock], n.addressOf("a")
			n.awaitHit(im, 0, want)
			defragmenter := n.coord.Parts().Defragmenter
			_, err := defragmenter.DefragmentShared(ctx, "", "a", func(coordinator.DefragmentProgress) {})
			n.must(err)
			if n.addressOf("a") == address {
				t.Fatal("the block has not moved")
			}
			if n.readHits(im, 0, want) {
				t.Error("a hit by the block's former address")
			}
		})
	}
}

func TestReadCacheAfterTheTemplateIsDeleted(t *testing.T) {
	for _, use := range []cacheUse{sharedLocally, sharedRemotely} {
		t.Run(use.name, func(t *testing.T) {
			n := startCaching(t, use)
			im, model := n.cachedImage("a")
			n.must(n.vol.Delete(ctx, "a.template"))
			n.awaitUnshared("a", 0)
			address := n.addressOf("a")
			rewrite(n, im, model, 0, cacheBlock)
			if n.addressOf("a") != address {
				t.Fatal("the block was not overwritten in place")
			}
			n.expectMisses("on an unshared block", im, 0, model[:2*cacheBlock])
			n.awaitHit(n.openClone("a", "b"), 0, model[:2*cacheBlock])
		})
	}
}

// The image that has filled the entries stays open, and keeps other delegations.
func TestReadCacheForgetsFreedAddresses(t *testing.T) {
	const freed = 12 * mib
	n := startCaching(t, sharedLocally)
	old := distinctBlocks(freed+mib, 1)
	n.store("template", old)
	im := n.openClone("template", "a")
	for off := int64(0); off < freed; off += mib {
		n.awaitHit(im, off, old[off:][:mib])
	}
	addresses := n.addressesOf("a", freed)
	n.must(im.Discard(0, freed))
	n.must(n.open("template").Discard(0, freed))

	data := distinctBlocks(4*mib, 2)
	path := n.allocateOver(addresses, int64(len(data)))
	next := n.open(path)
	write(t, next, data, 0)
	n.must(next.Close(ctx))
	clone := n.openClone(path, "b")
	for range 2 { // the first reads precede the delegations
		for off := int64(0); off < clone.Size(); off += mib / 4 {
			n.awaitHit(clone, off, data[off:][:mib/4])
		}
	}
}

func (n *node) addressesOf(path string, size int64) (addresses []layout.Range) {
	n.inspect(path, func(f *os.File) error {
		extents, err := filesystem.Extents(f, layout.Range{Len: size})
		for _, e := range extents {
			addresses = append(addresses, layout.Range{Off: e.DevOff, Len: e.Len})
		}
		return err
	})
	return addresses
}

// allocateOver creates thick images until one has a MiB of these addresses, and returns its path.
func (n *node) allocateOver(addresses []layout.Range, size int64) string {
	for i := 0; ; i++ {
		path := fmt.Sprint("thick", i)
		n.must(n.vol.Create(ctx, path, protocol.CreateOptions{Size: size, Thick: true}))
		for _, got := range n.addressesOf(path, size) {
			for _, wanted := range addresses {
				if got.Intersect(wanted).Len >= mib {
					return path
				}
			}
		}
	}
}

// catch returns once the disk has executed the operation that begin causes. report passes its completion on.
func (n *cachingNode) catch(like uring.Op, begin func()) (report func()) {
	n.catchNext.Store(&uring.Op{Code: like.Code, Buf: like.Buf})
	begin()
	return <-n.caught
}

func TestReadCacheIsNotFilledByAReadThatAWriteHasOvertaken(t *testing.T) {
	n := startCaching(t, privateBlocks)
	im, model := n.cachedImage("a")
	for off := int64(mib / 2); off < cachedImageSize; off += mib {
		want := model[off:][:2*cacheBlock]
		n.readHits(im, off, want) // the next miss fills the cache
		var result <-chan error
		report := n.catch(uring.Op{Code: uring.Read, Buf: want}, func() {
			_, result = n.startCachedRead(im, off, len(want), true)
		})
		rewrite(n, im, model, off, len(want))
		report()
		n.must(<-result)
		n.awaitHit(im, off, want)
	}
}

// A reader that has seen the new data on the disk must not get the old data afterwards.
func TestReadCacheDropsBlocksBeforeTheirWriteCompletes(t *testing.T) {
	n := startCaching(t, privateBlocks)
	data := pattern(2*cacheBlock, 2)
	for name, begin := range map[string]func(im *volume.Image) <-chan error{
		"own": func(im *volume.Image) <-chan error {
			return n.startChange(data, func(lane int, p []byte, done func(error)) { im.Write(lane, p, 0, false, done) })
		},
		"redirected": func(im *volume.Image) <-chan error {
			call := n.openAsNeighbour(im.Path()).call
			return n.startChange(data, func(lane int, p []byte, done func(error)) {
				carrier := n.coord.Carrier(call, lane, func([]*protocol.Transfer) { done(nil) })
				if len(carrier.Start([]*protocol.Transfer{{Buf: p, Write: true}})) > 0 {
					t.Error("the carrier has declined the write")
				}
			})
		},
	} {
		im, _ := n.cachedImage(name)
		var result <-chan error
		report := n.catch(uring.Op{Code: uring.Write, Buf: data}, func() { result = begin(im) })
		func() {
			defer report()
			n.expectMisses("during the write", im, 0, data)
		}()
		n.must(<-result)
		if name == "own" { // the carrier has also caused a grant to its node
			n.awaitHit(im, 0, data)
		}
	}
}

func TestReadCacheIsNotFilledWhileTheKernelHoldsAWrite(t *testing.T) {
	var faulty [2]*uring.Faulty
	var losing atomic.Bool
	n := &cachingNode{cacheUse: privateBlocks}
	n.node = start(t, scratchDevice(t, filesystem.XFS, 400*mib).Path, 1, withReadCache(t),
		func(n *node) { n.options.Deadline = time.Second },
		wrapLanes(func(i int, r *uring.Ring) volume.Lane {
			var err error
			if faulty[i], err = uring.NewFaulty(r, uring.Plan{Rate: loseAll()}); err != nil {
				t.Fatal(err)
			}
			return switchLane{r, faulty[i], &losing}
		}))
	n.vol.SetCachedBlocks(volume.CacheAll)
	im, model := n.cachedImage("a")
	losing.Store(true)
	answer := n.startChange(pattern(cacheBlock, 2), func(lane int, p []byte, done func(error)) {
		volume.Unit{Image: im}.Write(lane, p, 0, false, done)
	})
	eventually.True(t, "a blocked range", func() bool { e, _ := im.Layout().At(0); return e.State == layout.Withheld })
	losing.Store(false)
	func() {
		defer func() { n.must(n.engine.Ring(0).Post(func() { faulty[0].Release() })) }()
		n.expectMisses("beside a held write", im, mib/2, model[mib/2:][:cacheBlock])
	}()
	if err := <-answer; !errors.Is(err, unix.ETIMEDOUT) {
		t.Errorf("after its release: %v", err)
	}
	n.awaitHit(im, 0, read(t, im, 0, 2*cacheBlock))
}

// delegationHook lets a test replace the answers to requests for delegations.
type delegationHook struct {
	protocol.Coordinator
	answered func() error
}

func (c *delegationHook) Delegate(
	ctx context.Context, call protocol.Call, h protocol.HolderID, window layout.Range,
) (protocol.Delegation, error) {
	answer, err := c.Coordinator.Delegate(ctx, call, h, window)
	if err != nil {
		return answer, err
	}
	return answer, c.answered()
}

func onDelegation(answered func() error) nodeOption {
	return func(n *node) {
		n.wrapCoordinator = func(n *node) protocol.Coordinator {
			return &delegationHook{n.options.Coordinator, answered}
		}
	}
}

func TestReadCacheIgnoresADelegationThatARecallHasOvertaken(t *testing.T) {
	var answered atomic.Bool
	deliver := make(chan struct{})
	n := startCaching(t, sharedRemotely, onDelegation(func() error {
		answered.Store(true)
		<-deliver
		return nil
	}))
	model := distinctBlocks(cachedImageSize, 1)
	n.store("template", model)
	im, other := n.openClone("template", "a"), n.openAsNeighbour("a")
	eventually.True(t, "a delegation", func() bool { return !n.readHits(im, 0, model[:cacheBlock]) && answered.Load() })
	other.write(pattern(cacheBlock, 2), 0)
	close(deliver)
	n.awaitHit(im, mib, model[mib:][:cacheBlock])
	n.expectMisses("in the recalled region", im, 0, pattern(cacheBlock, 2))
}

func TestReadCacheSeldomAsksACoordinatorWithoutDelegations(t *testing.T) {
	const windows, window, pause = 8, 128 * mib, 10 * time.Second
	var requests atomic.Int64
	n := startCaching(t, sharedRemotely, onDelegation(func() error {
		requests.Add(1)
		return unix.EOPNOTSUPP
	}))
	data, template := distinctBlocks(cacheBlock, 1), n.create("template", windows*window)
	for i := range int64(windows) {
		write(t, template, data, i*window)
	}
	n.must(template.Close(ctx))
	im, began := n.openClone("template", "a"), time.Now()
	eventually.True(t, "a request", func() bool { return !n.readHits(im, 0, data) && requests.Load() > 0 })
	for i := range int64(4 * windows) {
		n.expectMisses("without a delegation", im, i%windows*window, data)
	}
	if most := 1 + int64(time.Since(began)/pause); requests.Load() > most {
		t.Errorf("%d requests, want at most %d", requests.Load(), most)
	}
}

func TestReadCacheNeedsDirectAccess(t *testing.T) {
	forEachCacheUse(t, func(t *testing.T, n *cachingNode) {
		im, model := n.cachedImage("a")
		want := model[:2*cacheBlock]

		n.leaseLost.Store(true)
		n.expectMisses("without the lease", im, 0, want)
		n.leaseLost.Store(false)
		n.awaitHit(im, 0, want)

		blocks := n.vol.CachedBlocks()
		n.vol.SetCachedBlocks(volume.CacheNothing)
		n.expectMisses("while the cache is off", im, 0, want)
		n.vol.SetCachedBlocks(blocks)
		n.awaitHit(im, 0, want)

		n.must(n.vol.Redirect(ctx, volume.UserRequest, true))
		n.expectMisses("while I/O is redirected", im, 0, want)
		n.must(n.vol.Redirect(ctx, volume.UserRequest, false))
		n.awaitHit(im, 0, want)

		n.must(n.vol.Suspend(ctx, volume.LeaseLost))
		before := n.cacheHits()
		_, result := n.startCachedRead(im, 0, len(want), true)
		n.awaitLane()
		if n.cacheHits() != before {
			t.Error("a hit while the volume is paused")
		}
		n.vol.Resume(volume.LeaseLost)
		n.must(<-result)
		n.awaitHit(im, 0, want)
	})
}

// The node may not learn of the successor, which can then change every block.
func TestReadCacheEndsWithTheLocalTerm(t *testing.T) {
	for _, use := range []cacheUse{privateBlocks, sharedLocally} {
		t.Run(use.name, func(t *testing.T) {
			n := startCaching(t, use)
			im, model := n.cachedImage("a")
			n.must(n.coord.Handover(ctx))
			before := n.cacheHits()
			got, result := n.startCachedRead(im, 0, 2*cacheBlock, true)
			n.awaitLane()
			if n.cacheHits() != before {
				t.Error("a hit after the handover")
			}
			n.term.Epoch++
			next, err := coordinator.Open(ctx, n.dev, n.term)
			n.must(err)
			n.coord = next
			n.must(n.vol.Follow(ctx, next))
			if n.must(<-result); !bytes.Equal(got, model[:len(got)]) {
				t.Error("wrong data in the next term")
			}
			rewrite(n, im, model, 0, cacheBlock)
			n.readHits(im, 0, model[:2*cacheBlock])
		})
	}
}

// Until the barrier, another node may write by its grants of the previous term.
func TestReadCacheWaitsForTheBarrier(t *testing.T) {
	n := startCaching(t, privateBlocks)
	im, model := n.cachedImage("a")
	n.must(n.coord.Handover(ctx))
	n.term.Epoch++
	n.term.Members = []protocol.NodeID{"n3"}
	n.term.RecallTimeout = time.Hour
	next, err := coordinator.Open(ctx, n.dev, n.term)
	n.must(err)
	n.coord = next
	n.must(n.vol.Follow(ctx, next))
	n.expectMisses("before the barrier", im, 0, model[:cacheBlock])
	n.must(next.Acknowledge(ctx, "n3", n.term.Epoch))
	n.awaitHit(im, 0, model[:cacheBlock])
}

// grantWatcher is another node, which notes whether it is granted blocks.
type grantWatcher struct{ readable, writable atomic.Bool }

func (*grantWatcher) Recall(context.Context, protocol.Recall) error { return nil }

func (w *grantWatcher) Publish(g protocol.Grant) {
	for _, e := range g.Extents {
		if e.State.Writable() {
			w.writable.Store(true)
		}
	}
	for _, e := range g.Extents {
		if e.State.Readable() {
			w.readable.Store(true)
		}
	}
}

func TestReadCacheEndsWithAnotherNodesRightToWrite(t *testing.T) {
	for _, mirror := range []bool{false, true} {
		t.Run(fmt.Sprint("mirror=", mirror), func(t *testing.T) {
			n := &cachingNode{cacheUse: privateBlocks}
			n.node = start(t, scratchDevice(t, filesystem.XFS, 400*mib).Path, 1, withReadCache(t),
				func(n *node) { n.term.SoleWriter = mirror })
			n.vol.SetCachedBlocks(volume.CacheAll)
			im, model := n.cachedImage("a")
			other := &grantWatcher{}
			g, holder, err := n.coord.Attach(ctx, "n3", "a", other)
			n.must(err)
			defer n.coord.Detach(ctx, g.Call, holder)
			g.Once.Node = "n3"
			eventually.True(t, "a grant", func() bool {
				n.must(n.coord.Read(ctx, g.Call, make([]byte, cacheBlock), 0))
				return other.readable.Load()
			})
			switch {
			case other.writable.Load() == mirror:
				t.Errorf("granted for writing: %v", mirror)
			case !mirror:
				n.expectMisses("while another node can write", im, 0, model[:cacheBlock])
			case !n.readHits(im, 0, model[:cacheBlock]):
				t.Error("a grant for reading has emptied the cache")
			}
		})
	}
}

func TestReadCacheServesOnlyItsOwnCall(t *testing.T) {
	forEachCacheUse(t, func(t *testing.T, n *cachingNode) {
		im, model := n.cachedImage("a")
		buf, before := make([]byte, 2*cacheBlock), n.cacheHits()
		read(t, im, 0, len(buf))
		n.must(im.CopyTo(n.create("copy", mib), 0, len(buf)))
		n.must(<-n.startChange(buf, func(lane int, p []byte, done func(error)) { im.Read(lane, p, 0, done) }))
		n.must(<-n.startChange(buf, func(lane int, p []byte, done func(error)) {
			volume.Unit{Image: im}.Read(lane, p, 0, done)
		}))
		for range readsToHit {
			_, result := n.startCachedRead(im, mib/2, len(buf), false)
			n.must(<-result)
		}
		if hits := n.cacheHits() - before; hits != 0 {
			t.Errorf("%d hits", hits)
		}
		if !n.readHits(im, 0, model[:len(buf)]) {
			t.Error("the blocks were not cached")
		}
	})
}

func TestReadCacheDoesNotAllocate(t *testing.T) {
	for _, use := range []cacheUse{privateBlocks, sharedLocally} {
		t.Run(use.name, func(t *testing.T) {
			const count = cachedImageSize/cacheBlock - 1
			n := startCaching(t, use)
			im, _ := n.cachedImage("a")
			s := newStream(n.node, 4)
			defer s.close()
			for _, pass := range []string{"miss", "fill", "hit"} {
				var before, after runtime.MemStats
				hits := n.cacheHits()
				runtime.ReadMemStats(&before)
				s.run(t, count, func(i int, p []byte, done func(error)) {
					im.ReadCached(0, p, int64(i)*cacheBlock, true, done)
				})
				runtime.ReadMemStats(&after)
				if per := float64(after.Mallocs-before.Mallocs) / count; per > 0.7 {
					t.Errorf("%.2f allocations per %s", per, pass)
				}
				if hits = n.cacheHits() - hits; (hits > count/2) != (pass == "hit") {
					t.Errorf("%d hits in the %s pass", hits, pass)
				}
			}
		})
	}
}
