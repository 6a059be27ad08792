package volumeops

import (
	"context"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/problemkind"
	"lunar/datapath/coordinator"
	"lunar/internal/clock"
)

const (
	// autoGrowInterval is how often the volumes are checked for room. A check does no I/O.
	autoGrowInterval = 2 * time.Second
	// maxGrowPause bounds the pause between attempts, which doubles while the room stays the same.
	maxGrowPause = 5 * time.Minute
)

// growAlertKey names the alert about a volume that fails to grow by itself.
func growAlertKey(volumeID string) string {
	return problemkind.AutoGrowFailed.Key(problemkind.Subject{ID: volumeID})
}

// growAttempt is the last attempt to grow a volume automatically.
type growAttempt struct {
	room  int64
	ended time.Time
	pause time.Duration
}

// RunAutoGrow grows a volume with its LUN, if the volume is set to. It is a failover.TermWork.
func (svc *Service) RunAutoGrow(ctx context.Context, v *volumes.Volume, _ *coordinator.Parts) {
	var last growAttempt
	for clock.Sleep(ctx, clock.UntilTick(autoGrowInterval)) == nil {
		room := svc.roomToUse(v)
		if last.room != room {
			last = growAttempt{pause: autoGrowInterval}
		}
		if room != 0 && time.Since(last.ended) >= last.pause {
			svc.autoGrow(ctx, v)
			last = growAttempt{room, time.Now(), min(2*last.pause, maxGrowPause)}
		}
	}
}

// roomToUse returns the bytes by which this node should grow v, or 0.
func (svc *Service) roomToUse(v *volumes.Volume) (room int64) {
	if !v.Record().AutoGrow {
		return 0
	}
	if _, err := svc.localCoordinator(v); err != nil {
		return 0
	}
	att, release := v.TryBorrow()
	defer release()
	if att != nil {
		_, room = att.DeviceSize()
	}
	return room
}

func (svc *Service) autoGrow(ctx context.Context, v *volumes.Volume) {
	_, err := svc.grow(ctx, v, false)
	err = operation.APIError(err)
	if err == nil || ctx.Err() != nil || api.CodeOf(err) == api.Busy || svc.roomToUse(v) == 0 {
		return
	}
	name := v.Name()
	svc.deps.Alerts.Raise(ctx, problemkind.AutoGrowFailed.Newf(problemkind.Subject{Name: name, ID: v.ID},
		"volume %s cannot grow with its LUN: %v", name, err))
}
