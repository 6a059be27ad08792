package coordinator

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// After a snapshot of either format, overwriting an image once takes as much space as the image has. With
// Options.ProtectThick, a write to a thick image still does not fail for lack of that space. The snapshots of users are
// covered by the snapshot reserve, a file of unwritten blocks. Lunar's own snapshots are given up instead
// (thick_shortage.go), unless they have to be kept. The reserve covers those, and clones, too (thick_kept.go).
//
//   - ReservedOrRefused: when a user's snapshot of a thick image is taken, the reserve has the size of all thick images
//     with such snapshots. An image that only looks thick, as those of release 0.8 do, is included if there is ample room.
//   - DrawnLast: the reserve is released in small steps, and only after a write to such an image has found the volume full.
//   - FloorIsTheirs: while there is a reserve, other images cannot allocate the volume's last free blocks. A step is
//     smaller than that floor, so they get nothing of it.
//   - SavedOnce: before the reserve is drawn on, a chain stops saving what an earlier term has saved.
//
// The file has no content, and the only state is its size and the list of cloned images. So a power cut or a lost file
// can cost the promise until the next snapshot or clone, but never data.

const (
	// The floor is a hundredth of the volume, within these bounds.
	minFloor = 16 << 20
	maxFloor = 256 << 20
	// metadataShare of an image's size is reserved in addition, for extent maps and bitmaps.
	metadataShare = 64
	// ampleShare of the volume stays free when space is reserved although no snapshot would be refused without it.
	ampleShare = 4
	// reserveRecheck is how often the reserve follows images that were deleted, shrunk or moved away.
	reserveRecheck = 30 * time.Second
)

// provisioning says whether an image is thick.
type provisioning int

const (
	thin       provisioning = iota
	looksThick              // wholly allocated, and without a mark
	markedThick
)

// snapshotReserve is the state of catalog.ReserveFile.
type snapshotReserve struct {
	size    atomic.Int64                  // changed under mu
	covered atomic.Pointer[reserveDemand] // the result of the last survey; may be nil
	owed    atomic.Bool                   // marked images may have snapshots for which nothing was reserved
	wake    chan struct{}                 // capacity 1

	kept keptData

	warned bool // of the shortfall of what is owed; guarded by NamesMu

	mu sync.Mutex // held while the file changes; taken after NamesMu
}

// reserveDemand describes the thick images that have clones, or snapshots that cannot be given up.
type reserveDemand struct {
	images           map[protocol.ImageID]provisioning
	sizes            map[protocol.ImageID]int64
	required, wanted int64 // bytes for the marked images, and for all
}

func (r *snapshotReserve) coverOf(id protocol.ImageID) provisioning {
	if demand := r.covered.Load(); demand != nil {
		return demand.images[id]
	}
	return thin
}

// widenCover covers the images of demand in addition to those that are covered.
func (r *snapshotReserve) widenCover(demand *reserveDemand) {
	wider := &reserveDemand{images: map[protocol.ImageID]provisioning{}, required: demand.required}
	if had := r.covered.Load(); had != nil {
		maps.Copy(wider.images, had.images)
		wider.required = max(wider.required, had.required)
	}
	maps.Copy(wider.images, demand.images)
	r.covered.Store(wider)
}

// serves reports whether the reserve has space for the image.
func (r *snapshotReserve) serves(id protocol.ImageID) bool {
	demand := r.covered.Load()
	if demand == nil {
		return false
	}
	kind := demand.images[id]
	return kind == markedThick || kind == looksThick && r.size.Load() > demand.required
}

func (r *snapshotReserve) recheck() {
	select {
	case r.wake <- struct{}{}:
	default:
	}
}

func (c *Coordinator) floor() int64 { return min(maxFloor, max(minFloor, c.fs.Size()/100)) }

// provisioningOf examines an image, which may be open with O_PATH.
func provisioningOf(f *os.File) (provisioning, protocol.Stat, error) {
	st, err := filesystem.StatAt(int(f.Fd()), "", "")
	if err != nil || st.Size == 0 {
		return thin, st, err
	}
	if _, err := filesystem.GetXattr(f, protocol.ThinAttribute, nil); !errors.Is(err, unix.ENODATA) {
		return thin, st, err
	}
	_, err = filesystem.GetXattr(f, protocol.ThickAttribute, nil)
	switch {
	case err == nil:
		return markedThick, st, nil
	case !errors.Is(err, unix.ENODATA):
		return thin, st, err
	case st.Used >= st.Size:
		return looksThick, st, nil
	}
	return thin, st, nil
}

// provisioningAt returns thin for a path without an image.
func (c *Coordinator) provisioningAt(p string) (provisioning, protocol.Stat, error) {
	f, err := c.fs.Open(p, unix.O_PATH, 0)
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ENOTDIR) {
		return thin, protocol.Stat{}, nil
	}
	if err != nil {
		return thin, protocol.Stat{}, err
	}
	defer func() { _ = f.Close() }()
	return provisioningOf(f)
}

func isUsers(owner *protocol.SnapshotOwner) bool { return owner == protocol.UserSnapshots }

// surveyReserve finds the images that the reserve is for, with those at the paths of a new snapshot. The result is not
// whole if something cannot be read, and then no image loses its cover.
func (c *Coordinator) surveyReserve(paths ...string) (demand *reserveDemand, whole bool) {
	snapshotted := map[string]bool{}
	for _, p := range paths {
		snapshotted[p] = true
	}
	finder := imageFinder{c: c}
	mustKeep := func(name string) bool {
		kept, known := c.reserve.kept.has(name)
		whole = whole && known
		return kept || protocol.UserSnapshots.Owns(name)
	}
	whole = true
	err := c.vol.EachSnapshot(mustKeep, func(s protocol.Snapshot) { snapshotted[finder.sourceOf(s)] = true })
	whole = whole && err == nil
	demand = &reserveDemand{images: map[protocol.ImageID]provisioning{}, sizes: map[protocol.ImageID]int64{}}
	for p := range snapshotted {
		kind, st, err := c.provisioningAt(p)
		whole = whole && err == nil
		if kind == thin || demand.images[st.ID] != thin {
			continue
		}
		demand.images[st.ID] = kind
		demand.sizes[st.ID] = st.Size
		need := st.Size + st.Size/metadataShare
		demand.wanted += need
		if kind == markedThick {
			demand.required += need
		}
	}
	c.addClones(demand, &finder)
	if whole = whole && !finder.failed; whole {
		c.reserve.covered.Store(demand)
	} else {
		c.reserve.widenCover(demand)
	}
	return demand, whole
}

// reserveFor precedes a snapshot of the images at paths (ReservedOrRefused). The caller holds NamesMu.
func (c *Coordinator) reserveFor(name string, paths []string) error {
	isThick := func(p string) bool {
		kind, _, _ := c.provisioningAt(p) // the snapshot reports an image that cannot be read
		return kind != thin
	}
	if !c.protectsThick() || !isUsers(protocol.OwnerOf(name)) || !slices.ContainsFunc(paths, isThick) {
		return nil
	}
	demand, _ := c.surveyReserve(paths...)
	if marked := c.largestMarked(demand, paths); marked != "" {
		if err := c.requireReserve(demand, protocol.NoReserveFor(marked)); err != nil {
			return err
		}
	}
	c.growReserveIfAmple(demand)
	return nil
}

// requireReserve reserves what the marked images need, or returns an error that names the purpose.
func (c *Coordinator) requireReserve(demand *reserveDemand, purpose string) error {
	err := c.growReserve(demand.required, c.floor())
	if !errors.Is(err, unix.ENOSPC) {
		return err
	}
	const mib = 1 << 20
	lacking := demand.required - c.reserve.size.Load() + c.floor() - c.fs.FreeBytes()
	return fmt.Errorf("%w %s: free another %d MiB, or enlarge the LUN and run `lunarctl volume grow`",
		errNoReserve, purpose, max(1, (lacking+mib-1)/mib))
}

// largestMarked returns the path of the largest image that is marked thick, or "". Schedules leave it out first.
func (c *Coordinator) largestMarked(demand *reserveDemand, paths []string) (largest string) {
	var size int64
	for _, p := range paths {
		if id := c.vol.Tree.IDAt(p); demand.images[id] == markedThick && demand.sizes[id] > size {
			largest, size = p, demand.sizes[id]
		}
	}
	return largest
}

// reserveForAdopted follows the arrival of a snapshot of the image at p, which cannot be refused.
func (c *Coordinator) reserveForAdopted(name, p string) {
	if kind, _, _ := c.provisioningAt(p); kind == markedThick && isUsers(protocol.OwnerOf(name)) {
		c.reserve.owed.Store(true)
		c.reserve.recheck()
	}
}

var errNoReserve = filesystem.NewSentinel("the volume has too little space", ErrNoSpace)

func (c *Coordinator) protectsThick() bool {
	return c.opts.ProtectThick && c.fs.Type() == filesystem.XFS
}

func (c *Coordinator) growReserveIfAmple(demand *reserveDemand) {
	for _, size := range []int64{demand.wanted, demand.required} {
		if c.growReserve(size, c.fs.Size()/ampleShare) == nil {
			return
		}
	}
}

// growReserve gives the reserve at least that size, unless less than spare bytes would stay free.
func (c *Coordinator) growReserve(size, spare int64) error {
	r := &c.reserve
	r.mu.Lock()
	defer r.mu.Unlock()
	had := r.size.Load()
	if size <= had {
		return nil
	}
	if c.fs.FreeBytes()-(size-had) < spare {
		return unix.ENOSPC
	}
	if err := c.fs.MkdirAll(catalog.StagingFolder); err != nil {
		return err
	}
	f, err := c.fs.Open(catalog.ReserveFile, unix.O_CREAT|unix.O_RDWR, 0o600)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	_ = filesystem.SetOrigin(f, catalog.ReserveFile) // only tells the finder what the file is
	c.fs.Allocate(func() { err = unix.Fallocate(int(f.Fd()), 0, had, size-had) })
	if err != nil {
		return errors.Join(err, f.Truncate(had))
	}
	r.size.Store(size) // the snapshot's commit makes it durable
	if had == 0 {
		_ = c.storeCloned() // the next clone tries again
	}
	return nil
}

// shrinkReserve releases up to n bytes, but none of the first keep bytes. It reports whether it has released any.
func (c *Coordinator) shrinkReserve(n, keep int64) (released bool, err error) {
	r := &c.reserve
	r.mu.Lock()
	defer r.mu.Unlock()
	had := r.size.Load()
	size := max(keep, had-n)
	if size >= had {
		return false, nil
	}
	f, err := c.fs.Open(catalog.ReserveFile, unix.O_RDWR, 0)
	if err != nil {
		return false, err
	}
	defer func() { _ = f.Close() }()
	if err := f.Truncate(size); err != nil {
		return false, err
	}
	if r.size.Store(size); size == 0 {
		_ = c.fs.Remove(catalog.ReserveFile, 0) // it takes no space any more
	}
	return true, nil
}

// drawReserve releases one step for an image that has found the volume full (DrawnLast).
func (c *Coordinator) drawReserve(id protocol.ImageID, kind provisioning) (released bool, err error) {
	if c.reserve.size.Load() == 0 {
		return false, nil
	}
	if c.reserve.coverOf(id) == thin {
		if _, whole := c.surveyReserve(); !whole && kind == markedThick { // the unreadable snapshot may be its own
			c.reserve.widenCover(&reserveDemand{images: map[protocol.ImageID]provisioning{id: kind}})
		}
	}
	demand := c.reserve.covered.Load()
	switch demand.images[id] {
	case markedThick:
		return c.shrinkReserve(c.floor()/2, 0)
	case looksThick:
		return c.shrinkReserve(c.floor()/2, demand.required)
	}
	return false, nil
}

// checkFloor returns ENOSPC if the image may not allocate now (FloorIsTheirs).
func (im *image) checkFloor() error {
	c := im.c
	if c.reserve.size.Load() > 0 && !c.reserve.serves(im.id) && c.fs.FreeBytes() < c.floor() {
		return unix.ENOSPC
	}
	return nil
}

// startReserve finds the reserve of an earlier term, and keeps it at the size that the snapshots need.
func (c *Coordinator) startReserve() {
	if !c.protectsThick() {
		return
	}
	if f, err := c.fs.Open(catalog.ReserveFile, unix.O_PATH, 0); err == nil {
		if st, err := filesystem.StatAt(int(f.Fd()), "", ""); err == nil {
			c.reserve.size.Store(st.Size)
		}
		c.reserve.kept.loadCloned(f)
		_ = f.Close()
	}
	c.reserve.owed.Store(c.reserve.size.Load() == 0) // an eject or a term of release 0.8 leaves no reserve
	c.term.Go(func() { c.followSnapshots(c.term.Ctx) })
}

func (c *Coordinator) followSnapshots(ctx context.Context) {
	if c.term.AwaitBarrier(ctx) != nil {
		return
	}
	recheck := time.NewTicker(reserveRecheck)
	defer recheck.Stop()
	c.findUnverified()
	for first, due := true, true; ; first = false {
		due = c.followKept() || due
		if first || due && (c.reserve.owed.Load() || c.reserve.size.Load() > 0) {
			c.fitReserve(first)
		}
		due = true
		select {
		case <-c.reserve.wake:
		case <-c.reserve.kept.pinsRead:
			due = false
		case <-recheck.C:
		case <-ctx.Done():
			return
		}
	}
}

// reserveOwed reserves what the snapshots of marked images would have reserved. The caller holds NamesMu.
func (c *Coordinator) reserveOwed(demand *reserveDemand, whole bool) {
	r := &c.reserve
	err := c.growReserve(demand.required, c.floor())
	if err != nil && !r.warned {
		c.opts.Log.Warn("cannot reserve space for the snapshots of thick images yet, so writes to them can fail",
			"device", c.dev.Path, "lacking", demand.required-r.size.Load(), "err", err)
	}
	r.warned = err != nil
	r.owed.Store(err != nil || !whole && r.size.Load() == 0)
}

func (c *Coordinator) fitReserve(grow bool) {
	c.vol.NamesMu.Lock() // else it could miss a snapshot for which the reserve has just grown
	defer c.vol.NamesMu.Unlock()
	demand, whole := c.surveyReserve()
	if c.reserve.owed.Load() {
		c.reserveOwed(demand, whole)
	}
	if grow {
		c.growReserveIfAmple(demand)
	}
	if whole {
		_, _ = c.shrinkReserve(c.reserve.size.Load(), demand.wanted) // the next call tries again
	}
}
