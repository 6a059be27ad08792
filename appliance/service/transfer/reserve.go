package transfer

import (
	"context"
	"fmt"
	"math"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/service/images"
)

type withoutReserveKey struct{}

// WithoutReserve lets imports fill their volume. It is for the restore of a volume that has no other images.
func WithoutReserve(ctx context.Context) context.Context {
	return context.WithValue(ctx, withoutReserveKey{}, true)
}

// room refuses to take the space that the volume keeps for its hosts.
func (t *imageTransfer) room(ctx context.Context, needed int64) (int64, error) {
	if t.mayFill || needed == 0 {
		return math.MaxInt64, nil
	}
	return images.Room(ctx, t.v.Name(), t.io, needed,
		"delete images, or enlarge the LUN and run `lunarctl volume grow`; nothing was imported")
}

// spend calls write, which stores n bytes, unless that may cut into the reserve. An NBD client sees a refusal as
// ENOSPC.
func (t *imageTransfer) spend(ctx context.Context, n int64, write func() error) error {
	if t.request.Thick {
		return write()
	}
	room := func(needed int64) (int64, error) {
		free, err := t.room(ctx, needed)
		if api.CodeOf(err) == api.Full {
			return 0, fmt.Errorf("%w: %w", unix.ENOSPC, err)
		}
		return free, err
	}
	return t.space.Spend(max(n, t.v.AllocationUnit()), room, write)
}
