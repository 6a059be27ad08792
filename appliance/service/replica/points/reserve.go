package points

import (
	"context"

	"lunar/appliance/service/images"
	"lunar/datapath/protocol"
)

// room returns the bytes that a transfer may take, and refuses if they are fewer than needed.
func (g *groupVolume) room(ctx context.Context, needed int64) (int64, error) {
	return images.Room(ctx, g.volume.Name(), g.io, needed,
		"at the standby, grow the volume, or shorten the retention: lunarctl replica set "+g.Name+" --keep RETENTION")
}

// spend calls write, which stores n bytes, unless that may cut into the reserve.
func (s *Session) spend(ctx context.Context, n int64, write func() error) error {
	g := s.work.groupVolume
	room := func(needed int64) (int64, error) { return g.room(ctx, needed) }
	return s.space.Spend(max(n, g.volume.AllocationUnit()), room, write)
}

// Room implements roles.Volume.
func (r *Replica) Room(ctx context.Context) (size, room int64, _ error) {
	space, err := resultOn(r, func(g *groupVolume) (protocol.Space, error) { return g.io.Space(ctx) })
	return space.Size, space.Free - images.Reserve(space.Size), err
}
