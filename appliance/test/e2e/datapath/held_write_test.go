package datapath

import (
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/uring"
	"lunar/datapath/volume"
	"lunar/internal/eventually"
)

// An initiator that is told of a failure writes through another node, which knows nothing of the write
// that the kernel still has.
func TestHeldWriteIsNotAnswered(t *testing.T) {
	var faulty [2]*uring.Faulty
	var losing atomic.Bool
	n := start(t, scratchDevice(t, filesystem.XFS, 400*mib).Path, 1,
		func(n *node) { n.options.Deadline = time.Second },
		wrapLanes(func(i int, r *uring.Ring) volume.Lane {
			var err error
			if faulty[i], err = uring.NewFaulty(r, uring.Plan{Rate: loseAll()}); err != nil {
				t.Fatal(err)
			}
			return switchLane{r, faulty[i], &losing}
		}))
	im := n.create("a", mib)
	write(t, im, pattern(mib, 1), 0)
	losing.Store(true)
	answer := n.startChange(pattern(4096, 2), func(lane int, p []byte, done func(error)) {
		volume.Unit{Image: im}.Write(lane, p, 0, false, done)
	})
	eventually.True(t, "a blocked range", func() bool { e, _ := im.Layout().At(0); return e.State == layout.Withheld })
	losing.Store(false)
	early := make(chan bool, 1)
	n.must(n.engine.Ring(0).Post(func() { early <- len(answer) > 0; faulty[0].Release() }))
	if <-early {
		t.Error("answered while the kernel has the write")
	}
	if err := <-answer; !errors.Is(err, unix.ETIMEDOUT) {
		t.Errorf("after its release: %v", err)
	}
}
