package reflink

import (
	"context"
	"fmt"
	"os"
	"slices"
	"sync"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/coordinator/internal/extentmap"
	"lunar/datapath/coordinator/internal/mounted"
	"lunar/datapath/coordinator/internal/term"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// Registry holds the clones in progress. Their sources may be open or closed, and may be opened,
// renamed or deleted meanwhile. A clone is added only while nothing changes its source.
type Registry struct {
	vol  *mounted.Volume
	fs   *filesystem.Mount
	term *term.Term
	maps *extentmap.Reader

	mu       sync.Mutex // guards the maps; no other lock is taken under it
	bySource map[protocol.ImageID]OfSource
	byTarget map[protocol.ImageID]*Clone
}

// NewRegistry returns the Registry of a volume.
func NewRegistry(vol *mounted.Volume, maps *extentmap.Reader) *Registry {
	return &Registry{vol: vol, fs: vol.FS, term: vol.Term, maps: maps,
		bySource: map[protocol.ImageID]OfSource{}, byTarget: map[protocol.ImageID]*Clone{}}
}

// OfSource are the clones of one file. The zero value has none.
type OfSource struct {
	mu  *sourceLock
	All []*Clone // never changed in place
}

// Lock keeps the steps of the clones out, if there are any.
func (clones OfSource) Lock() {
	if clones.mu != nil {
		clones.mu.Lock()
	}
}

// Unlock undoes Lock.
func (clones OfSource) Unlock() {
	if clones.mu != nil {
		clones.mu.Unlock()
	}
}

// sourceLock is held during a step of any clone of one file, and during a batch of writes to it.
type sourceLock struct {
	sync.Mutex
	turn sync.Mutex // taken first by long work, so that a batch waits for one step of that at most
}

// Add registers a clone that has its instant.
func (reg *Registry) Add(k *Clone) {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	others := reg.bySource[k.From]
	if others.mu != nil {
		k.mu = others.mu
	}
	reg.bySource[k.From] = OfSource{k.mu, append(slices.Clip(others.All), k)}
	reg.byTarget[k.Into] = k
}

func (reg *Registry) remove(k *Clone) {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	if reg.byTarget[k.Into] != k { // it never started
		return
	}
	delete(reg.byTarget, k.Into)
	rest := slices.DeleteFunc(slices.Clone(reg.bySource[k.From].All), func(o *Clone) bool { return o == k })
	if reg.bySource[k.From] = (OfSource{k.mu, rest}); len(rest) == 0 {
		delete(reg.bySource, k.From)
	}
}

// Of returns the clones that are being made of a file.
func (reg *Registry) Of(source protocol.ImageID) OfSource {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	return reg.bySource[source]
}

// Into returns the clone that fills a file, or nil.
func (reg *Registry) Into(target protocol.ImageID) *Clone {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	return reg.byTarget[target]
}

// IsCloned reports whether clones are being made of a file.
func (reg *Registry) IsCloned(source protocol.ImageID) bool { return len(reg.Of(source).All) > 0 }

// KeepsMap reports whether a clone from or into the file has had the extent maps read.
func (reg *Registry) KeepsMap(id protocol.ImageID) bool {
	isWarm := func(k *Clone) bool { return k != nil && k.warm.Load() }
	return isWarm(reg.Into(id)) || slices.ContainsFunc(reg.Of(id).All, isWarm)
}

// Preserve gives r of a file to all its clones. filling means that the change which follows may put data into holes.
func (reg *Registry) Preserve(source protocol.ImageID, r layout.Range, filling bool) error {
	for _, k := range reg.Of(source).All {
		err := k.inSteps(func(budget int) (more bool, err error) { return k.preserve(r, filling, budget) })
		if err != nil {
			return unpreserved(err)
		}
	}
	return nil
}

func unpreserved(err error) error {
	return fmt.Errorf("an unfinished snapshot cannot keep the old data: %w", err)
}

// PreserveNow is Preserve for a write, without pauses. The caller has called Lock.
func (clones OfSource) PreserveNow(r layout.Range) (err error) {
	for _, k := range clones.All {
		for more := r.Len > 0; more && err == nil; {
			more, err = k.preserve(r, true, StepExtents)
		}
	}
	if err != nil {
		return unpreserved(err)
	}
	return nil
}

// CompleteFile finishes one image of a snapshot, which is open as f, and waits for its extent map. It refuses an
// unverified image unless the user has accepted that. The caller holds no lock.
func (reg *Registry) CompleteFile(ctx context.Context, f *os.File, id protocol.ImageID, accepted bool) error {
	if !accepted {
		if err := catalog.CheckVerified(f); err != nil {
			return err
		}
	}
	if k := reg.Into(id); k != nil {
		if err := reg.term.AwaitBarrier(ctx); err != nil {
			return err
		}
		if err := k.FinishWhenWarm(ctx); err != nil {
			return fmt.Errorf("finish the snapshot: %w", err)
		}
	}
	if err := CheckComplete(f); err != nil {
		return err
	}
	return reg.maps.Await(ctx, f)
}

// FinishAll finishes the clones of a file, so that FIEMAP shows all that it shares. The caller
// holds no lock.
func (reg *Registry) FinishAll(ctx context.Context, source protocol.ImageID) error {
	for _, k := range reg.Of(source).All {
		if err := reg.term.AwaitBarrier(ctx); err != nil {
			return err
		}
		if err := k.FinishWhenWarm(ctx); err != nil {
			return fmt.Errorf("finish a snapshot or clone of it: %w", err)
		}
	}
	return nil
}

// CheckComplete refuses an image of a snapshot that lacks blocks although nothing fills it.
func CheckComplete(f *os.File) error {
	complete, err := catalog.IsComplete(f)
	if err == nil && !complete {
		return fmt.Errorf("the snapshot %w any more: it was aborted before it was finished", filesystem.ErrNotFound)
	}
	return err
}
