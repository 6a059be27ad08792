package coordinator

import (
	"context"
	"errors"
	"slices"
	"sync"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/protocol"
)

// imageSet holds the open images. Adding or removing one needs NamesMu. Finding one takes no lock, because all lanes do
// that for their transfers.
type imageSet struct {
	byID sync.Map // of *image, by protocol.ImageID
}

func (set *imageSet) add(im *image) { set.byID.Store(im.id, im) }

func (set *imageSet) remove(im *image) { set.byID.Delete(im.id) }

func (set *imageSet) removeAll() { set.byID.Clear() }

// countUsed counts the open images, except an image that only a background pass keeps open.
func (set *imageSet) countUsed() int {
	return len(slices.DeleteFunc(set.all(), func(im *image) bool {
		return im.defragmenting.Load() && im.joining.Load() == 0 && im.holderCount() == 0
	}))
}

// all returns the images that are open now. It may or may not include those that are opened or closed meanwhile.
func (set *imageSet) all() (open []*image) {
	for _, value := range set.byID.Range {
		open = append(open, value.(*image)) //nolint:errcheck // add stores nothing else
	}
	return open
}

func (set *imageSet) find(id protocol.ImageID) *image {
	value, _ := set.byID.Load(id)
	if im, ok := value.(*image); ok {
		return im
	}
	return nil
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
