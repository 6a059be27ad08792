package coordinator

import (
	"context"
	"encoding/binary"
	"errors"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/clock"
)

// A change that has found the volume full is repeated after each of these steps, until none is left:
//
//  1. The image's chain stops saving what earlier terms have saved.
//  2. A thick image gives up its snapshots of backups and replicas, as far as their owners agree. Those only shorten the
//     next copy, since the image has all of its data. A user's snapshot is never deleted.
//  3. A thick image draws on the snapshot reserve (thick_reserve.go), which has no space for the snapshots of step 2.

const (
	// giveUpLimit bounds the wait for an owner to close its snapshots.
	giveUpLimit = 20 * time.Second
	// ownerLimit bounds the wait for the owners' calls of OnShortage, once in a term.
	ownerLimit = 5 * time.Second
	// An owner's work needs a moment to close a snapshot. One that stays open longer is mapped or being exported, and
	// its readers are revoked. That is not possible for a reflink snapshot, which other nodes read directly.
	revokeAtTry    = 10
	maxDeleteTries = 30
	deleteRetry    = 100 * time.Millisecond
	// These bound how often an image looks for snapshots to give up: while it has a reserve, and while its changes fail.
	drawingInterval = time.Minute
	failingInterval = time.Second
	// Deleted snapshots are freed in the background. Changes wait for that at least and at most this long.
	minFreeingTime = 3 * time.Second
	maxFreeingTime = time.Minute
	shortagePoll   = 20 * time.Millisecond
	// maxChangeSpace bounds the space that one step of a change allocates.
	maxChangeSpace = 64 << 20
)

// SnapshotRelease asks an owner for one image of a snapshot, because a thick image needs the space. It reports whether
// the image may be deleted, and then ends the work that has it open. It may be called repeatedly and concurrently.
type SnapshotRelease func(context.Context, protocol.Snapshot) bool

// OnShortage sets the SnapshotRelease of an owner other than protocol.UserSnapshots. An owner without one keeps its
// snapshots.
func (c *Coordinator) OnShortage(owner *protocol.SnapshotOwner, release SnapshotRelease) {
	if !isUsers(owner) {
		c.releases.Store(owner, release)
	}
}

// shortageState orders the steps for one image.
type shortageState struct {
	steps atomic.Uint64 // counts the steps that were taken; raised under mu

	mu      sync.Mutex // held during a step, and so taken before any range; guards the fields below
	asked   time.Time  // when the owners were last asked
	deleted time.Time  // when they last gave a snapshot up
}

// makeRoom takes the next step for a change of r, and reports whether to repeat the change. seen is the number of steps
// before its last try.
func (im *image) makeRoom(r layout.Range, seen uint64) bool {
	c, s := im.c, &im.shortage
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.steps.Load() != seen {
		return true
	}
	ctx := c.term.Ctx                                                 // other changes wait for the result too
	isFull := c.fs.FreeBytes() < c.floor()+min(r.Len, maxChangeSpace) // else it is the array that is full
	if !im.awaitFreeing(ctx) && (!isFull || !im.skipSaved(ctx) && !im.makeThickRoom(ctx)) {
		return false
	}
	s.steps.Add(1)
	return true
}

// skipSaved ensures SavedOnce.
func (im *image) skipSaved(ctx context.Context) bool {
	found, _ := im.saver.Load().SkipSaved(ctx) // the next failed change tries again
	if found {
		im.c.term.Go(func() { _ = im.endSaving(ctx) }) // grants those units
	}
	return found
}

func (im *image) makeThickRoom(ctx context.Context) bool {
	c := im.c
	if !c.protectsThick() {
		return false
	}
	kind, _, _ := provisioningOf(im.file)
	if kind == thin {
		return false
	}
	if im.giveUpUnlessAsked(ctx, drawingInterval) {
		return true
	}
	released, err := c.drawReserve(im.id, kind)
	if err != nil {
		c.opts.Log.Warn("cannot release the snapshot reserve", "device", c.dev.Path, "err", err)
	}
	return released || im.giveUpUnlessAsked(ctx, failingInterval)
}

// giveUpUnlessAsked is giveUpSnapshots, unless that has run within the interval.
func (im *image) giveUpUnlessAsked(ctx context.Context, interval time.Duration) bool {
	s := &im.shortage
	if time.Since(s.asked) < interval {
		return false
	}
	deleted := im.giveUpSnapshots(ctx)
	if s.asked = time.Now(); deleted {
		s.deleted = s.asked
	}
	return deleted
}

// awaitFreeing pauses and returns true while the snapshots that the image has given up may still take space.
func (im *image) awaitFreeing(ctx context.Context) bool {
	cleaning := im.c.cleaner.IsBusy()
	since := time.Since(im.shortage.deleted)
	return (since < minFreeingTime || cleaning && since < maxFreeingTime) && clock.Sleep(ctx, shortagePoll) == nil
}

// giveUpSnapshots deletes the image from the snapshots that their owners can spare, and reports whether there were any.
func (im *image) giveUpSnapshots(ctx context.Context) (deleted bool) {
	c := im.c
	c.awaitOwners(ctx)
	ctx, cancel := context.WithTimeout(ctx, giveUpLimit)
	defer cancel()
	var all []protocol.Snapshot
	releasable := func(name string) bool { return c.hasRelease(protocol.OwnerOf(name)) }
	_ = c.vol.EachSnapshot(releasable, func(s protocol.Snapshot) { all = append(all, s) }) // the others may suffice
	for _, s := range all {
		if !im.mayGiveUp(ctx, s) {
			continue
		}
		gone, err := c.giveUpSnapshot(ctx, s)
		if gone || err != nil {
			c.opts.Log.Warn("the volume is full: giving up a snapshot for the writes to a thick image",
				"device", c.dev.Path, "image", im.name(), "snapshot", s.Name, "err", err)
		}
		deleted = deleted || gone
	}
	return deleted
}

// awaitOwners gives the owners of snapshots time to call OnShortage, which may follow a term's first I/O.
func (c *Coordinator) awaitOwners(ctx context.Context) {
	if c.ownersAwaited.Load() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, ownerLimit)
	defer cancel()
	names, _ := c.vol.Snapshots.Names()
	for _, owner := range []*protocol.SnapshotOwner{protocol.BackupSnapshots, protocol.ReplicaSnapshots} {
		for slices.ContainsFunc(names, owner.Owns) && !c.hasRelease(owner) {
			if clock.Sleep(ctx, shortagePoll) != nil {
				break
			}
		}
	}
	c.ownersAwaited.Store(true)
}

func (c *Coordinator) hasRelease(owner *protocol.SnapshotOwner) bool {
	_, ok := c.releases.Load(owner)
	return ok
}

// mayGiveUp reports whether s is known to be a snapshot of this image, and not to be unverified. An unverified one may
// be the only good copy, so only an administrator deletes it.
func (im *image) mayGiveUp(ctx context.Context, s protocol.Snapshot) bool {
	return im.isSourceOf(ctx, s) && im.c.vol.ExaminePoint(&s) && !s.Unverified
}

// isSourceOf reports whether s is known to be a snapshot of this image. Neither an equal size nor shared blocks
// prove that for a reflink snapshot with another path: it could be the last copy of a deleted clone.
func (im *image) isSourceOf(ctx context.Context, s protocol.Snapshot) bool {
	c := im.c
	if id, isPoint := c.vol.Chains.ChainOf(s.ID); isPoint {
		return id == im.id
	}
	if !im.shares.Load() || protocol.IsWorkFile(s.Path) {
		return false
	}
	if c.notedSource(s) == im.id {
		return true
	}
	if c.vol.Tree.IDAt(s.Path) != im.id {
		return false
	}
	if !protocol.ReplicaSnapshots.Owns(s.Name) {
		owns, _ := c.vol.Snapshots.Owns(s.Path, s.Name, s.ID)
		return owns
	}
	// The snapshots of replicas get no orphan mark when another image takes their path.
	return c.comparer.SharesBlocks(ctx, s, FileRef{Path: s.Path, ID: im.id})
}

// sourceAttribute has the ID of the image of a reflink snapshot of a backup or replica, which keeps its path when the
// image is renamed. Converted snapshots and those of release 0.8 lack it.
const sourceAttribute = "trusted.lunar.of"

func noteSource(target *os.File, id protocol.ImageID) {
	value := binary.BigEndian.AppendUint64(nil, uint64(id))
	_ = unix.Fsetxattr(int(target.Fd()), sourceAttribute, value, 0) // without it, the snapshot is at worst kept
}

// notedSource returns the ID that noteSource has stored, or 0.
func (c *Coordinator) notedSource(s protocol.Snapshot) protocol.ImageID {
	f, st, err := c.vol.Snapshots.OpenImage(s.Name, s.Path)
	if err != nil {
		return 0
	}
	defer func() { _ = f.Close() }()
	var value [8]byte
	if n, err := unix.Fgetxattr(int(f.Fd()), sourceAttribute, value[:]); err != nil || n != len(value) || st.ID != s.ID {
		return 0
	}
	return protocol.ImageID(binary.BigEndian.Uint64(value[:]))
}

var errGivenUp = filesystem.NewSentinel(
	"the snapshot was deleted, because the volume is full and its thick image needs the space", ErrDamaged)

func (c *Coordinator) giveUpSnapshot(ctx context.Context, s protocol.Snapshot) (gone bool, err error) {
	stored, _ := c.releases.Load(protocol.OwnerOf(s.Name))
	release, ok := stored.(SnapshotRelease)
	for tries := 0; ok && tries < maxDeleteTries && release(ctx, s); tries++ {
		if im := c.images.find(s.ID); im != nil && tries >= revokeAtTry {
			im.view.Revoke(errGivenUp)
		}
		m := protocol.Meta{Key: protocol.NewKey(), Epoch: c.Epoch(), Image: s.ID}
		err = c.DeleteSnapshot(ctx, m, s.Name, s.Path)
		if err == nil || errors.Is(err, ErrNotFound) { // its owner may have deleted it
			return true, nil
		}
		if !errors.Is(err, ErrInUse) || clock.Sleep(ctx, deleteRetry) != nil {
			break
		}
	}
	return false, err
}

// refuseBelowFloor empties the writes of a batch that need space which their image may not have. They fail when the
// batch is committed.
func (im *image) refuseBelowFloor(writes []*mappingWrite) {
	err := im.checkFloor()
	if err == nil {
		return
	}
	hasBlock := func(s layout.State) bool { return s == layout.Written || s == layout.Unwritten }
	for _, w := range writes {
		if len(w.p) > 0 && !im.currentLayout().Is(w.data(), hasBlock) {
			w.p = nil
			w.err = err
		}
	}
}
