package thick

import (
	"context"
	"encoding/binary"
	"errors"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/coordinator/internal/extent"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// Besides the snapshots of users, pinned replica points, unverified snapshots and clones keep the old data of a thick
// image, and cannot be given up. So the snapshot reserve covers them too.

const (
	// clonedAttribute of the reserve's file has the IDs of the marked images that may share blocks with a clone.
	clonedAttribute = "trusted.lunar.cloned"
	maxAttribute    = 64 << 10
	// maxSurveyedExtents bounds the work of a survey for one cloned image. The rest of it counts as shared. If these
	// extents share nothing, the next survey continues after them.
	maxSurveyedExtents = 4096
)

// keptData says which snapshots and clones the reserve covers in addition to the snapshots of users.
type keptData struct {
	known    map[string]bool // the result of the last followKept; only followSnapshots uses it
	pinsRead chan struct{}   // capacity 1; signals each SetPinned, most of which change nothing

	mu         sync.Mutex // guards the fields below; no other lock is taken under it
	pinned     func(name string) bool
	unverified map[string]bool // by name; nil until they have been looked for
	cloned     map[protocol.ImageID]clonedImage
}

// clonedImage is what is known of an image that may share blocks with a clone.
type clonedImage struct {
	running  int    // clones that are being made
	changes  uint64 // of running; a survey that overlaps one is outdated
	unshared int64  // the image shares nothing with a clone below this offset
}

// has reports whether a snapshot of a backup or replica must be kept, and whether that is known yet.
func (k *keptData) has(name string) (kept, known bool) {
	owner := protocol.OwnerOf(name)
	if isUsers(owner) {
		return false, true
	}
	k.mu.Lock()
	pinned, unverified := k.pinned, k.unverified
	k.mu.Unlock()
	if unverified[name] || owner != protocol.ReplicaSnapshots {
		return unverified[name], unverified != nil
	}
	return pinned != nil && pinned(name), pinned != nil && unverified != nil
}

// SetPinned tells which snapshots of replicas are not given up for a thick image. The reserve follows as soon as it
// fits. pinned must not block.
func (r *Reserve) SetPinned(pinned func(name string) bool) {
	k := &r.kept
	k.mu.Lock()
	defer k.mu.Unlock()
	k.pinned = pinned
	select {
	case k.pinsRead <- struct{}{}:
	default:
	}
}

// ReserveForPin reserves space for the matching snapshots, which are about to be pinned, or returns ErrNoSpace.
func (r *Reserve) ReserveForPin(_ context.Context, match func(name string) bool) (err error) {
	if err := r.term.Enter(); err != nil {
		return err
	}
	defer r.term.Exit(&err)
	r.vol.NamesMu.Lock()
	defer r.vol.NamesMu.Unlock()
	var paths []string
	finder := imageFinder{reserve: r}
	add := func(s protocol.Snapshot) { paths = append(paths, finder.sourceOf(s)) }
	_ = r.vol.EachSnapshot(match, add) // a later survey finds the rest
	return r.ForSnapshot("", paths)
}

// findUnverified notes the unverified snapshots that backups and replicas have of marked images. Only a mount adds any.
func (r *Reserve) findUnverified() {
	found, marked, finder := map[string]bool{}, map[string]bool{}, imageFinder{reserve: r}
	isInternal := func(name string) bool { return r.term.Ctx.Err() == nil && !protocol.UserSnapshots.Owns(name) }
	_ = r.vol.EachSnapshot(isInternal, func(s protocol.Snapshot) { // surveys are not whole while one is unreadable
		if found[s.Name] || !s.CopyBeforeWrite && !s.Unverified {
			return
		}
		p := finder.sourceOf(s)
		if _, seen := marked[p]; !seen {
			kind, _, _ := r.provisioningAt(p)
			marked[p] = kind == markedThick
		}
		if marked[p] && r.vol.ExaminePoint(&s) && s.Unverified {
			found[s.Name] = true
		}
	})
	k := &r.kept
	k.mu.Lock()
	defer k.mu.Unlock()
	k.unverified = found
}

// followKept reports whether other snapshots have to be kept than at the last call. The reserve is owed for new ones.
func (r *Reserve) followKept() (changed bool) {
	k, now := &r.kept, map[string]bool{}
	names, _ := r.vol.Snapshots.Names() // the next call tries again
	for _, name := range names {
		if kept, _ := k.has(name); kept {
			if now[name] = true; !k.known[name] {
				r.owed.Store(true)
			}
		}
	}
	changed = !maps.Equal(now, k.known)
	k.known = now
	return changed
}

// imageFinder finds images by their IDs. It walks the volume at most once.
type imageFinder struct {
	reserve *Reserve
	paths   map[protocol.ImageID]string
	failed  bool
}

// pathOf returns "" for a deleted image.
func (f *imageFinder) pathOf(id protocol.ImageID) string {
	if f.paths == nil {
		all, err := f.reserve.fs.Walk(".")
		f.failed = err != nil
		f.paths = map[protocol.ImageID]string{}
		for _, st := range all {
			f.paths[st.ID] = st.Path
		}
	}
	return f.paths[id]
}

// sourceOf returns the path of a snapshot's image. Only the snapshots of users follow a rename.
func (f *imageFinder) sourceOf(s protocol.Snapshot) string {
	id, isPoint := f.reserve.vol.Chains.ChainOf(s.ID)
	if isPoint && protocol.OwnerOf(s.Name).Base && f.reserve.vol.Tree.IDAt(s.Path) != id {
		if p := f.pathOf(id); p != "" {
			return p
		}
	}
	return s.Path
}

// ForClone precedes a clone of the image at from, or of a snapshot of it. The caller holds NamesMu, and unless
// this fails calls done once the clone has ended. The temporary clone of a move or an export is never refused, since
// it is the way out of a full volume.
func (r *Reserve) ForClone(from, to string) (done func(), err error) {
	kind, st, _ := r.provisioningAt(from) // the clone reports an image that cannot be read
	temporary := protocol.IsWorkFile(to) || strings.HasPrefix(to, protocol.TransferFolder)
	if !r.protectsThick() || kind != markedThick || temporary && !r.host.IsOpen(st.ID) {
		return func() {}, nil
	}
	k := &r.kept
	k.countClone(st.ID, 1)
	done = func() { k.countClone(st.ID, -1) }
	demand, _ := r.surveyReserve()
	err = r.requireReserve(demand, "for a clone of the thick image "+from+", which needs space to be overwritten once")
	if err == nil {
		err = r.storeCloned()
	}
	if err != nil && !temporary {
		done()
		r.Recheck()
		return nil, err
	}
	return done, nil
}

func (k *keptData) countClone(id protocol.ImageID, delta int) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.cloned == nil {
		k.cloned = map[protocol.ImageID]clonedImage{}
	}
	was := k.cloned[id]
	k.cloned[id] = clonedImage{running: was.running + delta, changes: was.changes + 1}
}

// storeCloned writes clonedAttribute. The clone's commit makes it durable.
func (r *Reserve) storeCloned() error {
	k := &r.kept
	var value []byte
	k.mu.Lock()
	for id := range k.cloned {
		value = binary.BigEndian.AppendUint64(value, uint64(id))
	}
	k.mu.Unlock()
	if len(value) == 0 {
		return nil
	}
	f, err := r.fs.Open(catalog.ReserveFile, unix.O_RDWR, 0)
	if err != nil {
		return err
	}
	return errors.Join(unix.Fsetxattr(int(f.Fd()), clonedAttribute, value, 0), f.Close())
}

func (k *keptData) loadCloned(reserve *os.File) {
	value := make([]byte, maxAttribute)
	n, _ := filesystem.GetXattr(reserve, clonedAttribute, value) // most reserves lack it
	for id := range slices.Chunk(value[:max(n, 0)&^7], 8) {
		k.countClone(protocol.ImageID(binary.BigEndian.Uint64(id)), 0)
	}
}

// addClones adds to demand what the cloned images still share, and forgets those that share nothing. That comes on top
// of a snapshot's demand: a first write to a shared block takes one block for the layer, and another for the image.
func (r *Reserve) addClones(demand *reserveDemand, finder *imageFinder) {
	k := &r.kept
	k.mu.Lock()
	cloned := maps.Clone(k.cloned)
	k.mu.Unlock()
	for id, was := range cloned {
		now := was
		shared, err := r.sharedBytes(finder.pathOf(id), &now)
		if finder.failed = finder.failed || err != nil; shared > 0 {
			need := shared + shared/metadataShare
			demand.images[id] = markedThick
			demand.required += need
			demand.wanted += need
		}
		k.mu.Lock()
		switch {
		case k.cloned[id] != was:
		case shared == 0 && !finder.failed && was.running == 0:
			delete(k.cloned, id)
		case now != was:
			k.cloned[id] = now
			r.Recheck()
		}
		k.mu.Unlock()
	}
}

// sharedBytes returns at least what a marked image shares, and 0 for any other path. It waits for no extent map. It
// advances known.unshared.
func (r *Reserve) sharedBytes(p string, known *clonedImage) (shared int64, err error) {
	if p == "" {
		return 0, nil
	}
	kind, st, err := r.provisioningAt(p)
	if kind != markedThick {
		return 0, err
	}
	f, err := r.fs.Open(p, unix.O_RDONLY|unix.O_DIRECT, 0)
	if err != nil {
		return st.Size, err
	}
	defer func() { _ = f.Close() }()
	if known.running > 0 || !r.maps.Has(f) {
		return st.Size, nil
	}
	rest := layout.Range{Off: known.unshared, Len: max(0, st.Size-known.unshared)}
	extents, front, err := filesystem.FirstExtents(f, rest, maxSurveyedExtents)
	if err != nil {
		return st.Size, err
	}
	for _, e := range extents {
		if extent.IsShared(e) {
			shared += e.Len
		}
	}
	if shared == 0 {
		known.unshared = front.End()
	}
	return shared + max(0, st.Size-front.End()), nil
}
