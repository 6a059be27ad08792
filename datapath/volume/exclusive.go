package volume

import (
	"context"
	"fmt"
	"time"

	"lunar/datapath/protocol"
	"lunar/internal/clock"
)

// ShareImage is OpenImage for a file that this node has open already. It returns nil for any other.
func (v *Volume) ShareImage(id protocol.ImageID) *Image {
	v.openMu.RLock()
	defer v.openMu.RUnlock()
	if im := v.imageByID(id); im != nil && !im.Gone() && im.share() {
		return im
	}
	return nil
}

// Opens returns how often the image is open on this node.
func (im *Image) Opens() int {
	im.refsMu.Lock()
	defer im.refsMu.Unlock()
	return im.refs
}

// BlockOpens makes further opens on this node wait while on is set, and returns Opens.
func (im *Image) BlockOpens(on bool) int {
	im.refsMu.Lock()
	defer im.refsMu.Unlock()
	im.opensBlocked = on
	return im.refs
}

// idlePoll is the interval at which AwaitIdle looks at a lane.
const idlePoll = 250 * time.Microsecond

// AwaitIdle waits until no operation of the image runs or waits. The caller keeps new ones away.
func (im *Image) AwaitIdle(ctx context.Context) error {
	for lane := range im.lanes {
		for {
			idle, err := im.isIdle(ctx, lane)
			if idle {
				break
			}
			if err == nil {
				err = clock.Sleep(ctx, idlePoll)
			}
			if err != nil {
				return fmt.Errorf("image %s is still busy: %w", im.path, err)
			}
		}
	}
	return nil
}

// isIdle looks between two callbacks of the lane, since within one an operation may be on its way from one
// set to another.
func (im *Image) isIdle(ctx context.Context, lane int) (bool, error) {
	answer, st := make(chan bool, 1), &im.lanes[lane]
	err := im.v.post(ctx, lane, func() {
		answer <- st.direct.Count()+st.redirected.Count()+len(st.parked)+len(st.unmaps.waiting) == 0
	})
	if err != nil {
		return false, err
	}
	select {
	case idle := <-answer:
		return idle, nil
	case <-ctx.Done():
		return false, ctx.Err()
	}
}
