package points

import (
	"context"

	"lunar/appliance/service/images"
)

// room returns the bytes that a transfer may take, and refuses if they are fewer than needed.
func (g *groupVolume) room(ctx context.Context, needed int64) (int64, error) {
	return images.Room(ctx, g.volume.Name(), g.io, needed,
		"at the standby, grow the volume, or keep less: lunarctl replica set "+g.Name+" --keep RETENTION")
}

// spend refuses a write of n bytes that may cut into the reserve.
func (s *Session) spend(ctx context.Context, n int64) error {
	g := s.work.groupVolume
	room := func(needed int64) (int64, error) { return g.room(ctx, needed) }
	return s.space.Spend(max(n, g.volume.AllocationUnit()), room)
}
