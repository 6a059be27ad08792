package coordinator

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"lunar/datapath/coordinator/internal/term"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// cloneRegistry holds the clones in progress. Their sources may be open or closed, and may be opened,
// renamed or deleted meanwhile. A clone is added only while nothing changes its source.
type cloneRegistry struct {
	mu       sync.Mutex // guards the maps; no other lock is taken under it
	bySource map[protocol.ImageID]sourceClones
	byTarget map[protocol.ImageID]*liveClone
}

// sourceClones are the clones of one file. The zero value has none.
type sourceClones struct {
	mu  *sourceLock
	all []*liveClone // never changed in place
}

// sourceLock is held during a step of any clone of one file, and during a batch of writes to it.
type sourceLock struct {
	sync.Mutex
	turn sync.Mutex // taken first by long work, so that a batch waits for one step of that at most
}

func (reg *cloneRegistry) add(k *liveClone) {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	others := reg.bySource[k.from]
	if others.mu != nil {
		k.mu = others.mu
	}
	reg.bySource[k.from] = sourceClones{k.mu, append(slices.Clip(others.all), k)}
	reg.byTarget[k.into] = k
}

func (reg *cloneRegistry) remove(k *liveClone) {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	if reg.byTarget[k.into] != k { // it never started
		return
	}
	delete(reg.byTarget, k.into)
	rest := slices.DeleteFunc(slices.Clone(reg.bySource[k.from].all), func(o *liveClone) bool { return o == k })
	if reg.bySource[k.from] = (sourceClones{k.mu, rest}); len(rest) == 0 {
		delete(reg.bySource, k.from)
	}
}

// of returns the clones that are being made of a file.
func (reg *cloneRegistry) of(source protocol.ImageID) sourceClones {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	return reg.bySource[source]
}

// into returns the clone that fills a file, or nil.
func (reg *cloneRegistry) into(target protocol.ImageID) *liveClone {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	return reg.byTarget[target]
}

// isCloned reports whether FIEMAP may show blocks of the image as unshared that a clone has yet to
// get. Ask before FIEMAP, and with a range of the image held.
func (im *image) isCloned() bool { return len(im.c.clones.of(im.id).all) > 0 }

// preserveForWrite gives r to all clones of the image and to its chain, so that it may be written (CloneBeforeChange,
// SaveBeforeChange). The caller holds r.
func (im *image) preserveForWrite(r layout.Range) error {
	if err := im.preserve(r, true); err != nil {
		return err
	}
	return im.save(r)
}

// preserveForUnmap is preserveForWrite for a change that leaves holes as they are. The caller has r exclusively. With
// clone, the result of prepareSaveByCloning, blocks of r may be shared afterwards, also after an error.
func (im *image) preserveForUnmap(ctx context.Context, r layout.Range, clone bool) error {
	if err := im.preserve(r, false); err != nil {
		return err
	}
	return im.saveData(ctx, r, clone)
}

// preserveAhead does the bulk of the clones' work for a large r, before the caller holds it.
func (im *image) preserveAhead(ctx context.Context, r layout.Range) error {
	if err := im.c.term.AwaitBarrier(ctx); err != nil {
		return err
	}
	return im.preserve(r, false)
}

func (im *image) preserve(r layout.Range, filling bool) error {
	for _, k := range im.c.clones.of(im.id).all {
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

// preserveAndWrite clones the ranges of a batch and calls write. No step runs during that call:
// each write of the batch could have to wait for another one. A write whose range could not be
// cloned is emptied, and fails when the batch is committed.
func (im *image) preserveAndWrite(writes []*mappingWrite, write func()) {
	clones := im.c.clones.of(im.id)
	if clones.mu != nil {
		clones.mu.Lock()
		defer clones.mu.Unlock()
	}
	for _, w := range writes {
		err := clones.preserveNow(w.blocks())
		if err != nil && w.holdsMore() { // its own blocks may fit
			w.forgoFills()
			err = clones.preserveNow(w.blocks())
		}
		if err != nil {
			w.p, w.err = nil, unpreserved(err)
		}
	}
	write()
}

// preserveNow is preserveForWrite without pauses. The caller holds mu.
func (clones sourceClones) preserveNow(r layout.Range) (err error) {
	for _, k := range clones.all {
		for more := r.Len > 0; more && err == nil; {
			more, err = k.preserve(r, true, cloneStep)
		}
	}
	return err
}

// completeRange makes r of an image of an unfinished snapshot readable. It does nothing for others.
func (im *image) completeRange(r layout.Range) error {
	for r.Len > 0 {
		front, err := im.completeFront(r)
		if err == nil && front != r && im.c.term.Ctx.Err() != nil {
			err = term.ErrEnded
		}
		if err != nil {
			return err
		}
		r = layout.Range{Off: front.End(), Len: r.Len - front.Len}
	}
	return nil
}

// completeFront is one step of completeRange, and returns the start of r that is readable then.
func (im *image) completeFront(r layout.Range) (front layout.Range, err error) {
	k := im.filledBy
	if k == nil {
		return r, nil
	}
	pages, front := r.Align(im.c.fs.PageSize()), r
	k.mu.Lock()
	_, err = k.stepApart(pages, cloneStep)
	if rest, more := k.left.First(pages); more {
		front.Len = max(0, rest.Off-r.Off)
	}
	err = errors.Join(err, k.err)
	k.mu.Unlock()
	if front != r {
		time.Sleep(clonePause)
	}
	return front, err
}
