package volume

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"

	"lunar/datapath/protocol"
	"lunar/datapath/uring"
)

// namingCoordinator serves an image for each first letter of a path.
type namingCoordinator struct {
	*fakeCoordinator
	onAttach func(path string)
}

func (c *namingCoordinator) Attach(
	ctx context.Context, node protocol.NodeID, path string, h protocol.Holder,
) (protocol.Grant, protocol.HolderID, error) {
	c.onAttach(path)
	g, id, err := c.fakeCoordinator.Attach(ctx, node, path, h)
	g.Image = protocol.ImageID(path[0])
	return g, id, err
}

func openNaming(t *testing.T) (*Volume, *namingCoordinator) {
	t.Helper()
	im, fake := openGranted(t, func(r *uring.Ring) Lane { return r })
	c := &namingCoordinator{fakeCoordinator: fake}
	if err := errors.Join(im.Close(t.Context()), im.v.Follow(t.Context(), c)); err != nil {
		t.Fatal(err)
	}
	return im.v, c
}

// The coordinator makes an open or a close wait for a long change of that image.
func TestOpenAndCloseHoldUpNoOtherImage(t *testing.T) {
	v, c := openNaming(t)
	var inside atomic.Bool
	useOther := func() {
		if inside.Swap(true) {
			return
		}
		defer inside.Store(false)
		other, err := v.OpenImage(t.Context(), "other")
		if err == nil {
			err = other.Close(t.Context())
		}
		if err != nil {
			t.Error(err)
		}
	}
	c.onAttach, c.onDetach = func(string) { useOther() }, func() error { useOther(); return nil }
	im, err := v.OpenImage(t.Context(), "slow")
	if err != nil {
		t.Fatal(err)
	}
	if err := im.Close(t.Context()); err != nil {
		t.Error(err)
	}
}

func TestConcurrentOpensShareOneImage(t *testing.T) {
	const opens = 8
	v, c := openNaming(t)
	var attaches atomic.Int32
	together := make(chan struct{})
	c.onAttach = func(string) {
		if attaches.Add(1) == opens {
			close(together)
		}
		<-together
	}
	var images [opens]*Image
	var errs [opens]error
	var all sync.WaitGroup
	for i := range images {
		all.Go(func() { images[i], errs[i] = v.OpenImage(t.Context(), "b") })
	}
	all.Wait()
	if err := errors.Join(errs[:]...); err != nil {
		t.Fatal(err)
	}
	for _, im := range images {
		if err := im.Close(t.Context()); err != nil || im != images[0] {
			t.Errorf("the same image: %v; %v", im == images[0], err)
		}
	}
}

// An open by a second name shares the image, and gives its own attachment back.
func TestFailedDetachLeaksNoOpen(t *testing.T) {
	v, c := openNaming(t)
	c.onAttach = func(string) {}
	im, err := v.OpenImage(t.Context(), "b")
	if err != nil {
		t.Fatal(err)
	}
	c.onDetach = func() error { return errors.ErrUnsupported }
	if same, err := v.OpenImage(t.Context(), "b-link"); err != nil || same != im {
		t.Errorf("the same image: %v; %v", same == im, err)
	}
	c.onDetach = nil
	if err := errors.Join(im.Close(t.Context()), im.Close(t.Context())); err != nil || len(v.openImages()) > 0 {
		t.Errorf("%d images are open: %v", len(v.openImages()), err)
	}
}
