package chain

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// View reads a point, which stays readable until Close even if its snapshot is deleted. It is safe for concurrent use.
// Methods with a context may wait for extent maps, so their callers hold no lock and no range of an image.
type View struct {
	point *point
	size  int64
	base  *sharedFile
	index *layerIndex

	usersMu sync.Mutex // guards users and closed
	users   int        // running calls
	closed  error      // what later calls return

	mu         sync.Mutex // guards the fields below; a read that the index answers does not take it
	generation uint64
	layers     []*layerReader
	baseWarm   bool
	baseMap    extentWindow
	noData     layout.Range // of base, by filesystem.NextData
}

// OpenView returns the View of a snapshot's file, or nil if that is no stub. It does not wait for an extent map.
func (s *Store) OpenView(stub *os.File, st protocol.Stat) (*View, error) {
	return s.OpenAcceptedView(stub, st, false)
}

// OpenAcceptedView is OpenView that also opens an unverified point, if the user has accepted that.
func (s *Store) OpenAcceptedView(stub *os.File, st protocol.Stat, accepted bool) (*View, error) {
	p, damage, err := s.pin(stub, st.ID)
	if damage != "" {
		err = Refusal(damage, accepted && p != nil)
	}
	if p == nil {
		return nil, err
	}
	var base *os.File
	if err == nil {
		base, err = s.fs.Open(p.chain.pathOf(baseName), unix.O_RDONLY|unix.O_DIRECT, 0)
	}
	if err != nil {
		p.unpin()
		return nil, filesystem.AsReadError(err)
	}
	index := newLayerIndex(p.chain, damage == "")
	return &View{point: p, size: st.Size, base: newSharedFile(base), index: index}, nil
}

// Size returns the size that the image had.
func (v *View) Size() int64 { return v.size }

// Base returns the image's file, which may be changing. It is open until Close.
func (v *View) Base() *os.File { return v.base.File }

// BaseID returns the ID of Base.
func (v *View) BaseID() protocol.ImageID { return v.point.chain.id }

// Close releases the View once the running calls have ended. It does not wait for those, and may be repeated. v may be nil.
func (v *View) Close() { v.Revoke(errClosed) }

var errClosed = fmt.Errorf("the snapshot was closed: %w", filesystem.ErrNotFound)

// Closed reports whether the View has been closed or revoked. It is false for nil.
func (v *View) Closed() bool {
	if v == nil {
		return false
	}
	v.usersMu.Lock()
	defer v.usersMu.Unlock()
	return v.closed != nil
}

// Revoke is Close for a View that still has readers. Their running calls return the point's data, and later ones cause.
func (v *View) Revoke(cause error) {
	if v == nil || v.enter() != nil {
		return
	}
	v.usersMu.Lock()
	v.closed = cause
	v.usersMu.Unlock()
	v.leave()
}

func (v *View) enter() error {
	v.usersMu.Lock()
	defer v.usersMu.Unlock()
	if v.closed != nil {
		return v.closed
	}
	v.users++
	return nil
}

func (v *View) leave() {
	v.usersMu.Lock()
	v.users--
	last := v.closed != nil && v.users == 0
	v.usersMu.Unlock()
	if last {
		v.index.close()
		releaseAll(v.layers)
		v.base.release()
		v.point.unpin()
	}
}

// locked calls fn under mu, with the present layers and all extent maps.
func (v *View) locked(ctx context.Context, fn func() error) error {
	if err := v.enter(); err != nil {
		return err
	}
	defer v.leave()
	v.mu.Lock()
	defer v.mu.Unlock()
	if err := v.refresh(ctx); err != nil {
		return err
	}
	return fn()
}

// HasMaps reports whether hasMap accepts all files that the View reads. It does not wait. No other call may be running.
func (v *View) HasMaps(hasMap func(*os.File) bool) bool {
	if v.enter() != nil {
		return true // no call will wait
	}
	defer v.leave()
	v.mu.Lock()
	defer v.mu.Unlock()
	isCold := func(l *layerReader) bool { return !l.file.warm.Load() && !hasMap(l.file.File) }
	return v.openLayers() == nil && hasMap(v.base.File) && !slices.ContainsFunc(v.layers, isCold)
}

// AwaitMaps waits until the kernel has the extent maps of all files that the View reads.
func (v *View) AwaitMaps(ctx context.Context) error {
	return v.locked(ctx, func() error { return nil })
}

// refresh follows the changes of the chain's layers. The caller holds mu.
func (v *View) refresh(ctx context.Context) error {
	host := v.point.chain.store.host
	if !v.baseWarm {
		if err := host.AwaitMap(ctx, v.base.File); err != nil {
			return err
		}
		v.baseWarm = true
	}
	if err := v.openLayers(); err != nil {
		return err
	}
	for _, l := range v.layers {
		if err := l.awaitMap(ctx); err != nil {
			return err
		}
	}
	v.index.follow(v.layers, v.generation)
	return nil
}

// openLayers makes layers match the chain. It starts again if a merge has renamed one meanwhile. The caller holds mu.
func (v *View) openLayers() error {
	ch := v.point.chain
	for v.generation != ch.generation.Load() {
		wanted, generation := ch.layersFrom(v.point.number)
		opened, err := ch.openReaders(wanted)
		if isAbsent(err) && ch.changedSince(generation) {
			continue
		}
		if err != nil {
			return filesystem.AsReadError(err)
		}
		releaseAll(v.layers)
		v.layers = opened
		v.generation = generation
		break
	}
	return nil
}

// changedSince reports whether the layers have changed. It waits for mu, because a merge renames a layer's file before it
// raises the generation. Without the lock, a reader that misses the file in between would take the layer for lost.
func (ch *chain) changedSince(generation uint64) bool {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	return generation != ch.generation.Load()
}

// catchUp makes the following questions see all that has been saved until now (LayersAfterBase). The caller holds mu.
func (v *View) catchUp(ctx context.Context) error {
	for _, l := range v.layers {
		if l.active() {
			l.forget()
		}
	}
	return v.refresh(ctx)
}

// FillClone turns target, a clone of Base as it was at any time since the View was opened, into a plain file with the
// View's content.
func (v *View) FillClone(ctx context.Context, target *os.File) error {
	store := v.point.chain.store
	whole := layout.Range{Len: v.size}.Align(store.fs.BlockSize())
	if err := target.Truncate(whole.Len); err != nil {
		return err
	}
	err := v.locked(ctx, func() error {
		if err := v.catchUp(ctx); err != nil {
			return err
		}
		return store.eachSaved(ctx, v.layers, whole, func(e layout.Extent, l *layerReader) error {
			if e.State == layout.Hole {
				return store.punch(ctx, target, e.Range())
			}
			return store.clone(l.file.File, target, []layout.Range{e.Range()})
		})
	})
	return errors.Join(err, target.Truncate(v.size))
}

// eachSaved calls visit, in order, for all that the layers have in r.
func (s *Store) eachSaved(
	ctx context.Context, layers []*layerReader, r layout.Range, visit func(layout.Extent, *layerReader) error,
) error {
	for n := 1; r.Len > 0; n++ {
		e, l, err := firstOf(layers, r, true)
		if err == nil && l != nil {
			err = visit(e, l)
		}
		if err == nil && n%stepExtents == 0 {
			err = s.host.Step(ctx)
		}
		if err != nil {
			return err
		}
		r = from(r, e.End())
	}
	return nil
}

// punch frees r of f in steps.
func (s *Store) punch(ctx context.Context, f *os.File, r layout.Range) error {
	for {
		extents, front, err := filesystem.FirstExtents(f, r, stepExtents)
		if err == nil && len(extents) > 0 {
			err = s.fs.PunchHole(f, front)
		}
		if r = from(r, front.End()); err != nil || r.Len <= 0 {
			return err
		}
		if err := s.host.Step(ctx); err != nil {
			return err
		}
	}
}
