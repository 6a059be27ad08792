package daemon

import (
	"sync/atomic"
	"testing"
	"time"

	"lunar/datapath/uring"
)

func TestPointWaitsForTheShareOfEachVolume(t *testing.T) {
	r := newPointsRig(t, 512)
	r.near.create("a", 1<<20)
	for _, side := range []*pointsSide{r.near, r.far} {
		r.near.write("a", 0, 1<<20)
		x := r.near.transferTo(r.far, r.near.take(), nil)
		must(t, x.offer())
		parts, held := r.daemon.parts, make(chan struct{})
		var released atomic.Bool
		go parts.transfers.WithBuffer(t.Context(), parts.volumes.ByID(side.VolumeID), uring.MaxBuffer,
			func() (int, error) { // the pool of a test node has no larger share
				close(held)
				time.Sleep(time.Second)
				released.Store(true)
				return 0, nil
			})
		<-held
		_, err := x.send()
		must(t, err)
		if !released.Load() {
			t.Errorf("the transfer has not waited for the share of %s", side.volume)
		}
		must(t, x.session.Close(t.Context()))
	}
}
