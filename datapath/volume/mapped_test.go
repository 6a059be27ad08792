package volume

import (
	"sync/atomic"
	"testing"

	"lunar/datapath/uring"
)

// postCountingLane counts the functions that are posted to it.
type postCountingLane struct {
	*uring.Ring
	posts *atomic.Int64
}

func (l postCountingLane) Post(fn func()) error {
	l.posts.Add(1)
	return l.Ring.Post(fn)
}

func TestMappedAtWakesNoLaneForAGrantedRange(t *testing.T) {
	const calls = 1000
	var posts atomic.Int64
	im, _ := openGranted(t, func(r *uring.Ring) Lane { return postCountingLane{r, &posts} })
	wantMapped, wantLen := im.Mapped(0)
	for range calls {
		if mapped, n := im.MappedAt(0); mapped != wantMapped || n != wantLen {
			t.Fatalf("%v for %d bytes, want %v for %d", mapped, n, wantMapped, wantLen)
		}
	}
	if n := posts.Load(); n >= calls { // the volume's own work posts a few
		t.Errorf("%d posts for %d calls", n, calls)
	}
}
