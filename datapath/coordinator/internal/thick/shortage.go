package thick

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

	"lunar/datapath/coordinator/internal/chain"
	"lunar/datapath/coordinator/internal/compare"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
	"lunar/internal/clock"
)

// A change that has found the volume full is repeated after each of these steps, until none is left:
//
//  1. The image's chain stops saving what earlier terms have saved.
//  2. A thick image gives up its snapshots of backups and replicas, as far as their owners agree. Those only shorten the
//     next copy, since the image has all of its data. A user's snapshot is never deleted.
//  3. A thick image draws on the snapshot reserve (reserve.go), which has no space for the snapshots of step 2.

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
func (r *Reserve) OnShortage(owner *protocol.SnapshotOwner, release SnapshotRelease) {
	if !isUsers(owner) {
		r.releases.Store(owner, release)
	}
}

// Image is an open image.
type Image interface {
	ID() protocol.ImageID
	File() *os.File
	Name() string
	// Shares reports whether it shares blocks with another file, or did.
	Shares() bool
	// SkipSaved ensures SavedOnce, and reports whether that has spared anything.
	SkipSaved(ctx context.Context) bool
}

// Shortage orders the steps for one image.
type Shortage struct {
	reserve *Reserve
	im      Image
	steps   atomic.Uint64 // counts the steps that were taken; raised under mu

	mu      sync.Mutex // held during a step, and so taken before any range; guards the fields below
	asked   time.Time  // when the owners were last asked
	deleted time.Time  // when they last gave a snapshot up
}

// ShortageOf returns the state of an image that is being opened.
func (r *Reserve) ShortageOf(im Image) *Shortage { return &Shortage{reserve: r, im: im} }

// Steps counts the steps that were taken.
func (s *Shortage) Steps() uint64 { return s.steps.Load() }

// MakeRoom takes the next step for a change of n bytes, and reports whether to repeat the change. seen is the number of
// steps before its last try.
func (s *Shortage) MakeRoom(n int64, seen uint64) bool {
	r := s.reserve
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.steps.Load() != seen {
		return true
	}
	ctx := r.term.Ctx                                             // other changes wait for the result too
	isFull := r.fs.FreeBytes() < r.Floor()+min(n, maxChangeSpace) // else it is the array that is full
	if !s.awaitFreeing(ctx) && (!isFull || !s.im.SkipSaved(ctx) && !s.makeThickRoom(ctx)) {
		return false
	}
	s.steps.Add(1)
	return true
}

func (s *Shortage) makeThickRoom(ctx context.Context) bool {
	r := s.reserve
	if !r.protectsThick() {
		return false
	}
	kind, _, _ := provisioningOf(s.im.File())
	if kind == thin {
		return false
	}
	if s.giveUpUnlessAsked(ctx, drawingInterval) {
		return true
	}
	released, err := r.drawReserve(s.im.ID(), kind)
	if err != nil {
		r.vol.Log.Warn("cannot release the snapshot reserve", "device", r.vol.Dev.Path, "err", err)
	}
	return released || s.giveUpUnlessAsked(ctx, failingInterval)
}

// giveUpUnlessAsked is GiveUpSnapshots, unless that has run within the interval.
func (s *Shortage) giveUpUnlessAsked(ctx context.Context, interval time.Duration) bool {
	if time.Since(s.asked) < interval {
		return false
	}
	deleted := s.GiveUpSnapshots(ctx)
	if s.asked = time.Now(); deleted {
		s.deleted = s.asked
	}
	return deleted
}

// awaitFreeing pauses and returns true while the snapshots that the image has given up may still take space.
func (s *Shortage) awaitFreeing(ctx context.Context) bool {
	cleaning := s.reserve.cleaner.IsBusy()
	since := time.Since(s.deleted)
	return (since < minFreeingTime || cleaning && since < maxFreeingTime) && clock.Sleep(ctx, shortagePoll) == nil
}

// GiveUpSnapshots deletes the image from the snapshots that their owners can spare, and reports whether there were any.
func (s *Shortage) GiveUpSnapshots(ctx context.Context) (deleted bool) {
	r := s.reserve
	r.awaitOwners(ctx)
	ctx, cancel := context.WithTimeout(ctx, giveUpLimit)
	defer cancel()
	var all []protocol.Snapshot
	releasable := func(name string) bool { return r.hasRelease(protocol.OwnerOf(name)) }
	add := func(snap protocol.Snapshot) { all = append(all, snap) }
	_ = r.vol.EachSnapshot(releasable, add) // the others may suffice
	for _, snap := range all {
		if !s.MayGiveUp(ctx, snap) {
			continue
		}
		gone, err := r.giveUpSnapshot(ctx, snap)
		if gone || err != nil {
			r.vol.Log.Warn("the volume is full: giving up a snapshot for the writes to a thick image",
				"device", r.vol.Dev.Path, "image", s.im.Name(), "snapshot", snap.Name, "err", err)
		}
		deleted = deleted || gone
	}
	return deleted
}

// awaitOwners gives the owners of snapshots time to call OnShortage, which may follow a term's first I/O.
func (r *Reserve) awaitOwners(ctx context.Context) {
	if r.ownersAwaited.Load() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, ownerLimit)
	defer cancel()
	names, _ := r.vol.Snapshots.Names()
	for _, owner := range []*protocol.SnapshotOwner{protocol.BackupSnapshots, protocol.ReplicaSnapshots} {
		for slices.ContainsFunc(names, owner.Owns) && !r.hasRelease(owner) {
			if clock.Sleep(ctx, shortagePoll) != nil {
				break
			}
		}
	}
	r.ownersAwaited.Store(true)
}

func (r *Reserve) hasRelease(owner *protocol.SnapshotOwner) bool {
	_, ok := r.releases.Load(owner)
	return ok
}

// MayGiveUp reports whether snap is known to be a snapshot of this image, and not to be unverified. An unverified one
// may be the only good copy, so only an administrator deletes it.
func (s *Shortage) MayGiveUp(ctx context.Context, snap protocol.Snapshot) bool {
	return s.isSourceOf(ctx, snap) && s.reserve.vol.ExaminePoint(&snap) && !snap.Unverified
}

// isSourceOf reports whether snap is known to be a snapshot of this image. Neither an equal size nor shared blocks
// prove that for a reflink snapshot with another path: it could be the last copy of a deleted clone.
func (s *Shortage) isSourceOf(ctx context.Context, snap protocol.Snapshot) bool {
	r := s.reserve
	if id, isPoint := r.vol.Chains.ChainOf(snap.ID); isPoint {
		return id == s.im.ID()
	}
	if !s.im.Shares() || protocol.IsWorkFile(snap.Path) {
		return false
	}
	if r.notedSource(snap) == s.im.ID() {
		return true
	}
	if r.vol.Tree.IDAt(snap.Path) != s.im.ID() {
		return false
	}
	if !protocol.ReplicaSnapshots.Owns(snap.Name) {
		owns, _ := r.vol.Snapshots.Owns(snap.Path, snap.Name, snap.ID)
		return owns
	}
	// The snapshots of replicas get no orphan mark when another image takes their path.
	return r.comparer.SharesBlocks(ctx, snap, compare.FileRef{Path: snap.Path, ID: s.im.ID()})
}

// sourceAttribute has the ID of the image of a reflink snapshot of a backup or replica, which keeps its path when the
// image is renamed. Converted snapshots and those of release 0.8 lack it.
const sourceAttribute = "trusted.lunar.of"

// NoteSource records in the file of a snapshot which image it was taken of.
func NoteSource(target *os.File, id protocol.ImageID) {
	value := binary.BigEndian.AppendUint64(nil, uint64(id))
	_ = unix.Fsetxattr(int(target.Fd()), sourceAttribute, value, 0) // without it, the snapshot is at worst kept
}

// notedSource returns the ID that NoteSource has stored, or 0.
func (r *Reserve) notedSource(s protocol.Snapshot) protocol.ImageID {
	f, st, err := r.vol.Snapshots.OpenImage(s.Name, s.Path)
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
	"the snapshot was deleted, because the volume is full and its thick image needs the space", chain.ErrDamaged)

func (r *Reserve) giveUpSnapshot(ctx context.Context, s protocol.Snapshot) (gone bool, err error) {
	stored, _ := r.releases.Load(protocol.OwnerOf(s.Name))
	release, ok := stored.(SnapshotRelease)
	for tries := 0; ok && tries < maxDeleteTries && release(ctx, s); tries++ {
		if tries >= revokeAtTry {
			r.host.RevokeReaders(s.ID, errGivenUp)
		}
		m := protocol.Meta{Key: protocol.NewKey(), Epoch: r.term.Epoch(), Image: s.ID}
		err = r.host.DeleteSnapshot(ctx, m, s.Name, s.Path)
		if err == nil || errors.Is(err, filesystem.ErrNotFound) { // its owner may have deleted it
			return true, nil
		}
		if !errors.Is(err, filesystem.ErrInUse) || clock.Sleep(ctx, deleteRetry) != nil {
			break
		}
	}
	return false, err
}

// GiveUpAndAwaitFreeing gives up the snapshots that their owners can spare, and waits until their space is free.
func (s *Shortage) GiveUpAndAwaitFreeing() {
	ctx := s.reserve.term.Ctx
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.giveUpUnlessAsked(ctx, failingInterval) {
		for s.awaitFreeing(ctx) {
			continue
		}
		s.steps.Add(1)
	}
}
