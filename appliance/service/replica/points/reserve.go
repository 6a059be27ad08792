package points

import (
	"context"

	"lunar/appliance/api"
	"lunar/appliance/service/images"
)

// room returns the bytes that a transfer may take, and refuses if they are fewer than needed.
func (g *groupVolume) room(ctx context.Context, needed int64) (int64, error) {
	space, err := g.io.Space(ctx)
	if err != nil {
		return 0, err
	}
	reserve := images.Reserve(space.Size)
	if space.Free-reserve >= needed {
		return space.Free - reserve, nil
	}
	return 0, api.Errorf(api.Full, "volume %s has %s free, and keeps %s for its own images; the point needs %s",
		g.volume.Name(), api.RoundSize(space.Free), api.RoundSize(reserve), neededText(needed, reserve)).
		WithHint("at the standby, grow the volume, or keep less: lunarctl replica set %s --keep RETENTION", g.Name)
}

func neededText(needed, reserve int64) string {
	if needed < reserve { // that of one write says nothing
		return "more"
	}
	return api.RoundSize(needed)
}

// spend refuses a write of n bytes that may cut into the reserve.
func (s *Session) spend(ctx context.Context, n int64) error {
	g := s.work.groupVolume
	room := func(needed int64) (int64, error) { return g.room(ctx, needed) }
	return s.space.Spend(max(n, g.volume.AllocationUnit()), room)
}
