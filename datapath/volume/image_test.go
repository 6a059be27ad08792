package volume

import (
	"bytes"
	"context"
	"testing"
	"time"

	"lunar/datapath/protocol"
	"lunar/datapath/uring"
)

// A copy skips what is not mapped, and would succeed without the data.
func TestImageWithoutLayoutIsNoHole(t *testing.T) {
	if mapped, n := new(Image).Mapped(0); !mapped || n < 512 {
		t.Errorf("mapped %v for %d bytes", mapped, n)
	}
}

// A read may fail because the node stops. Its buffer is then unmapped with the engine, and copying it would crash.
func TestFailedReadCopiesNothing(t *testing.T) {
	im, _ := openGranted(t, func(r *uring.Ring) Lane { return r })
	want := bytes.Repeat([]byte{0x5A}, 4096)
	p := bytes.Clone(want)
	if _, err := im.ReadAt(p, im.Size()+4096); err == nil || !bytes.Equal(p, want) {
		t.Errorf("the read returns %v, and leaves %x", err, p[:8])
	}
}

// When all nodes stop at once, no coordinator follows the one that ends during a close.
func TestCloseWaitsForNoSuccessor(t *testing.T) {
	im, c := openGranted(t, func(r *uring.Ring) Lane { return r })
	c.onDetach = func() error { im.v.Orphan(); return protocol.ErrStale }
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	if err := im.Close(ctx); err != nil {
		t.Error(err)
	}
}
