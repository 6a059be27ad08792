package thick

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
	"lunar/datapath/coordinator/internal/cleanup"
	"lunar/datapath/coordinator/internal/compare"
	"lunar/datapath/coordinator/internal/extentmap"
	"lunar/datapath/coordinator/internal/mounted"
	"lunar/datapath/coordinator/internal/term"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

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

// Host knows the open images, and the lifecycle of snapshots.
type Host interface {
	IsOpen(id protocol.ImageID) bool
	// RevokeReaders fails the reads of a stub with cause, if it is open.
	RevokeReaders(stub protocol.ImageID, cause error)
	DeleteSnapshot(ctx context.Context, m protocol.Meta, name, p string) error
}

// Reserve is the state of catalog.ReserveFile.
type Reserve struct {
	vol      *mounted.Volume
	fs       *filesystem.Mount
	term     *term.Term
	maps     *extentmap.Reader
	comparer *compare.Comparer
	cleaner  *cleanup.Chains
	host     Host
	enabled  bool

	releases      sync.Map    // a SnapshotRelease for each *protocol.SnapshotOwner
	ownersAwaited atomic.Bool // see awaitOwners

	size    atomic.Int64                  // changed under mu
	covered atomic.Pointer[reserveDemand] // the result of the last survey; may be nil
	owed    atomic.Bool                   // marked images may have snapshots for which nothing was reserved
	wake    chan struct{}                 // capacity 1

	kept keptData

	warned bool // of the shortfall of what is owed; guarded by NamesMu

	mu sync.Mutex // held while the file changes; taken after NamesMu
}

// New returns the Reserve of a volume, which stays empty unless enabled is set. The caller calls Start.
func New(
	vol *mounted.Volume, maps *extentmap.Reader, comparer *compare.Comparer, cleaner *cleanup.Chains,
	host Host, enabled bool,
) *Reserve {
	return &Reserve{vol: vol, fs: vol.FS, term: vol.Term, maps: maps, comparer: comparer, cleaner: cleaner, host: host,
		enabled: enabled, wake: make(chan struct{}, 1), kept: keptData{pinsRead: make(chan struct{}, 1)}}
}

// Size returns the bytes that are reserved.
func (r *Reserve) Size() int64 { return r.size.Load() }

// ReleaseAll precedes an eject, after which nothing could use the reserve.
func (r *Reserve) ReleaseAll() {
	_, _ = r.shrinkReserve(r.size.Load(), 0) // it only wastes room
}

// reserveDemand describes the thick images that have clones, or snapshots that cannot be given up.
type reserveDemand struct {
	images           map[protocol.ImageID]provisioning
	sizes            map[protocol.ImageID]int64
	required, wanted int64 // bytes for the marked images, and for all
}

func (r *Reserve) coverOf(id protocol.ImageID) provisioning {
	if demand := r.covered.Load(); demand != nil {
		return demand.images[id]
	}
	return thin
}

// widenCover covers the images of demand in addition to those that are covered.
func (r *Reserve) widenCover(demand *reserveDemand) {
	wider := &reserveDemand{images: map[protocol.ImageID]provisioning{}, required: demand.required}
	if had := r.covered.Load(); had != nil {
		maps.Copy(wider.images, had.images)
		wider.required = max(wider.required, had.required)
	}
	maps.Copy(wider.images, demand.images)
	r.covered.Store(wider)
}

// serves reports whether the reserve has space for the image.
func (r *Reserve) serves(id protocol.ImageID) bool {
	demand := r.covered.Load()
	if demand == nil {
		return false
	}
	kind := demand.images[id]
	return kind == markedThick || kind == looksThick && r.size.Load() > demand.required
}

// Recheck has the reserve follow the snapshots and clones. It does not block.
func (r *Reserve) Recheck() {
	select {
	case r.wake <- struct{}{}:
	default:
	}
}

// Floor returns the free bytes that only the covered images may have (FloorIsTheirs).
func (r *Reserve) Floor() int64 { return min(maxFloor, max(minFloor, r.fs.Size()/100)) }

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
func (r *Reserve) provisioningAt(p string) (provisioning, protocol.Stat, error) {
	f, err := r.fs.Open(p, unix.O_PATH, 0)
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
func (r *Reserve) surveyReserve(paths ...string) (demand *reserveDemand, whole bool) {
	snapshotted := map[string]bool{}
	for _, p := range paths {
		snapshotted[p] = true
	}
	finder := imageFinder{reserve: r}
	mustKeep := func(name string) bool {
		kept, known := r.kept.has(name)
		whole = whole && known
		return kept || protocol.UserSnapshots.Owns(name)
	}
	whole = true
	err := r.vol.EachSnapshot(mustKeep, func(s protocol.Snapshot) { snapshotted[finder.sourceOf(s)] = true })
	whole = whole && err == nil
	demand = &reserveDemand{images: map[protocol.ImageID]provisioning{}, sizes: map[protocol.ImageID]int64{}}
	for p := range snapshotted {
		kind, st, err := r.provisioningAt(p)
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
	r.addClones(demand, &finder)
	if whole = whole && !finder.failed; whole {
		r.covered.Store(demand)
	} else {
		r.widenCover(demand)
	}
	return demand, whole
}

// ForSnapshot precedes a snapshot of the images at paths (ReservedOrRefused). The caller holds NamesMu.
func (r *Reserve) ForSnapshot(name string, paths []string) error {
	isThick := func(p string) bool {
		kind, _, _ := r.provisioningAt(p) // the snapshot reports an image that cannot be read
		return kind != thin
	}
	if !r.protectsThick() || !isUsers(protocol.OwnerOf(name)) || !slices.ContainsFunc(paths, isThick) {
		return nil
	}
	demand, _ := r.surveyReserve(paths...)
	if marked := r.largestMarked(demand, paths); marked != "" {
		purpose := "for a snapshot of the thick image " + marked + ", which needs space to be overwritten once"
		err := r.requireReserve(demand, purpose)
		if errors.Is(err, errNoReserve) {
			return &protocol.NoReserveError{Path: marked, Err: err}
		}
		if err != nil {
			return err
		}
	}
	r.growReserveIfAmple(demand)
	return nil
}

// requireReserve reserves what the marked images need, or returns an error that names the purpose.
func (r *Reserve) requireReserve(demand *reserveDemand, purpose string) error {
	err := r.growReserve(demand.required, r.Floor())
	if !errors.Is(err, unix.ENOSPC) {
		return err
	}
	const mib = 1 << 20
	lacking := demand.required - r.size.Load() + r.Floor() - r.fs.FreeBytes()
	return fmt.Errorf("%w %s: free another %d MiB, or enlarge the LUN and run `lunarctl volume grow`",
		errNoReserve, purpose, max(1, (lacking+mib-1)/mib))
}

// largestMarked returns the path of the largest image that is marked thick, or "". Schedules leave it out first.
func (r *Reserve) largestMarked(demand *reserveDemand, paths []string) (largest string) {
	var size int64
	for _, p := range paths {
		if id := r.vol.Tree.IDAt(p); demand.images[id] == markedThick && demand.sizes[id] > size {
			largest, size = p, demand.sizes[id]
		}
	}
	return largest
}

// ForAdopted follows the arrival of a snapshot of the image at p, which cannot be refused.
func (r *Reserve) ForAdopted(name, p string) {
	if kind, _, _ := r.provisioningAt(p); kind == markedThick && isUsers(protocol.OwnerOf(name)) {
		r.owed.Store(true)
		r.Recheck()
	}
}

var errNoReserve = filesystem.NewSentinel("the volume has too little space", filesystem.ErrNoSpace)

func (r *Reserve) protectsThick() bool {
	return r.enabled && r.fs.Type() == filesystem.XFS
}

func (r *Reserve) growReserveIfAmple(demand *reserveDemand) {
	for _, size := range []int64{demand.wanted, demand.required} {
		if r.growReserve(size, r.fs.Size()/ampleShare) == nil {
			return
		}
	}
}

// growReserve gives the reserve at least that size, unless less than spare bytes would stay free.
func (r *Reserve) growReserve(size, spare int64) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	had := r.size.Load()
	if size <= had {
		return nil
	}
	if r.fs.FreeBytes()-(size-had) < spare {
		return unix.ENOSPC
	}
	if err := r.fs.MkdirAll(catalog.StagingFolder); err != nil {
		return err
	}
	f, err := r.fs.Open(catalog.ReserveFile, unix.O_CREAT|unix.O_RDWR, 0o600)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	_ = filesystem.SetOrigin(f, catalog.ReserveFile) // only tells the finder what the file is
	r.fs.Allocate(func() { err = unix.Fallocate(int(f.Fd()), 0, had, size-had) })
	if err != nil {
		return errors.Join(err, f.Truncate(had))
	}
	r.size.Store(size) // the snapshot's commit makes it durable
	if had == 0 {
		_ = r.storeCloned() // the next clone tries again
	}
	return nil
}

// shrinkReserve releases up to n bytes, but none of the first keep bytes. It reports whether it has released any.
func (r *Reserve) shrinkReserve(n, keep int64) (released bool, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	had := r.size.Load()
	size := max(keep, had-n)
	if size >= had {
		return false, nil
	}
	f, err := r.fs.Open(catalog.ReserveFile, unix.O_RDWR, 0)
	if err != nil {
		return false, err
	}
	defer func() { _ = f.Close() }()
	if err := f.Truncate(size); err != nil {
		return false, err
	}
	if r.size.Store(size); size == 0 {
		_ = r.fs.Remove(catalog.ReserveFile, 0) // it takes no space any more
	}
	return true, nil
}

// drawReserve releases one step for an image that has found the volume full (DrawnLast).
func (r *Reserve) drawReserve(id protocol.ImageID, kind provisioning) (released bool, err error) {
	if r.size.Load() == 0 {
		return false, nil
	}
	if r.coverOf(id) == thin {
		if _, whole := r.surveyReserve(); !whole && kind == markedThick { // the unreadable snapshot may be its own
			r.widenCover(&reserveDemand{images: map[protocol.ImageID]provisioning{id: kind}})
		}
	}
	demand := r.covered.Load()
	switch demand.images[id] {
	case markedThick:
		return r.shrinkReserve(r.Floor()/2, 0)
	case looksThick:
		return r.shrinkReserve(r.Floor()/2, demand.required)
	}
	return false, nil
}

// CheckFloor returns ENOSPC if the image may not allocate now (FloorIsTheirs).
func (r *Reserve) CheckFloor(id protocol.ImageID) error {
	if r.size.Load() > 0 && !r.serves(id) && r.fs.FreeBytes() < r.Floor() {
		return unix.ENOSPC
	}
	return nil
}

// Start finds the reserve of an earlier term, and keeps it at the size that the snapshots need.
func (r *Reserve) Start() {
	if !r.protectsThick() {
		return
	}
	if f, err := r.fs.Open(catalog.ReserveFile, unix.O_PATH, 0); err == nil {
		if st, err := filesystem.StatAt(int(f.Fd()), "", ""); err == nil {
			r.size.Store(st.Size)
		}
		r.kept.loadCloned(f)
		_ = f.Close()
	}
	r.owed.Store(r.size.Load() == 0) // an eject or a term of release 0.8 leaves no reserve
	r.term.Go(func() { r.followSnapshots(r.term.Ctx) })
}

func (r *Reserve) followSnapshots(ctx context.Context) {
	if r.term.AwaitBarrier(ctx) != nil {
		return
	}
	recheck := time.NewTicker(reserveRecheck)
	defer recheck.Stop()
	r.findUnverified()
	for first, due := true, true; ; first = false {
		due = r.followKept() || due
		if first || due && (r.owed.Load() || r.size.Load() > 0) {
			r.fitReserve(first)
		}
		due = true
		select {
		case <-r.wake:
		case <-r.kept.pinsRead:
			due = false
		case <-recheck.C:
		case <-ctx.Done():
			return
		}
	}
}

// reserveOwed reserves what the snapshots of marked images would have reserved. The caller holds NamesMu.
func (r *Reserve) reserveOwed(demand *reserveDemand, whole bool) {
	err := r.growReserve(demand.required, r.Floor())
	if err != nil && !r.warned {
		r.vol.Log.Warn("cannot reserve space for the snapshots of thick images yet, so writes to them can fail",
			"device", r.vol.Dev.Path, "lacking", demand.required-r.size.Load(), "err", err)
	}
	r.warned = err != nil
	r.owed.Store(err != nil || !whole && r.size.Load() == 0)
}

func (r *Reserve) fitReserve(grow bool) {
	r.vol.NamesMu.Lock() // else it could miss a snapshot for which the reserve has just grown
	defer r.vol.NamesMu.Unlock()
	demand, whole := r.surveyReserve()
	if r.owed.Load() {
		r.reserveOwed(demand, whole)
	}
	if grow {
		r.growReserveIfAmple(demand)
	}
	if whole {
		_, _ = r.shrinkReserve(r.size.Load(), demand.wanted) // the next call tries again
	}
}
