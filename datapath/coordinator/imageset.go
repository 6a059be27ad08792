package coordinator

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/protocol"
)

// imageSet holds the open images. Adding or removing one also needs NamesMu.
type imageSet struct {
	mu   sync.Mutex // guards byID; no other lock is taken under it
	byID map[protocol.ImageID]*image
}

func (set *imageSet) add(im *image) {
	set.mu.Lock()
	defer set.mu.Unlock()
	set.byID[im.id] = im
}

func (set *imageSet) remove(im *image) {
	set.mu.Lock()
	defer set.mu.Unlock()
	delete(set.byID, im.id)
}

func (set *imageSet) removeAll() {
	set.mu.Lock()
	defer set.mu.Unlock()
	clear(set.byID)
}

// countUsed counts the open images, except an image that only a background pass keeps open.
func (set *imageSet) countUsed() int {
	return len(slices.DeleteFunc(set.all(), func(im *image) bool {
		return im.defragmenting.Load() && im.joining.Load() == 0 && im.holderCount() == 0
	}))
}

// all returns the images that are open now.
func (set *imageSet) all() []*image {
	set.mu.Lock()
	defer set.mu.Unlock()
	return slices.Collect(maps.Values(set.byID))
}

func (set *imageSet) find(id protocol.ImageID) *image {
	set.mu.Lock()
	defer set.mu.Unlock()
	return set.byID[id]
}

func (set *imageSet) isOpen(id protocol.ImageID) bool { return set.find(id) != nil }

// isReadable is isOpen, but false for a snapshot whose readers have been revoked.
func (set *imageSet) isReadable(id protocol.ImageID) bool {
	im := set.find(id)
	return im != nil && !im.view.Closed()
}

// closeLaneFiles waits until no lane uses an image's file.
func (set *imageSet) closeLaneFiles() error {
	var errs []error
	for _, im := range set.all() {
		errs = append(errs, im.lanes.close())
	}
	return errors.Join(errs...)
}

// regrant calls one for each open image that may have holders, several at a time.
func (set *imageSet) regrant(ctx context.Context, one func(*image, context.Context) error) error {
	const atOnce = 16
	all := slices.DeleteFunc(set.all(), func(im *image) bool { return im.shrinking.Load() })
	errs := make([]error, len(all))
	room := make(chan struct{}, atOnce)
	var work sync.WaitGroup
	for i, im := range all {
		room <- struct{}{}
		work.Go(func() {
			defer func() { <-room }()
			if err := one(im, ctx); err != nil && !errors.Is(err, ErrNotFound) { // closed meanwhile
				errs[i] = catalog.Explain(im.name(), "grant", err)
			}
		})
	}
	work.Wait()
	return errors.Join(errs...)
}
