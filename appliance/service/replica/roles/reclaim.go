package roles

import (
	"context"
	"slices"
	"time"

	"lunar/appliance/api"
)

const (
	lowShare  = 10        // space is low below one in so many bytes of the volume
	baseGrace = time.Hour // of an outage, before a full primary gives up the base of the next transfer
)

// spacePressure says how urgently the hosts of a primary need the space of its points.
type spacePressure int

const (
	spaceAmple     spacePressure = iota
	spaceLow                     // another interval like the last might exhaust it
	spaceExhausted               // the volume's reserve is in use
)

func (e *Engine) pressure(ctx context.Context, r *Record) spacePressure {
	if r.Role != primary || len(r.Points) == 0 {
		return spaceAmple
	}
	var growth int64
	if p := r.stored(r.Shared); p != nil {
		growth = p.Sent
	}
	switch size, room, err := e.Volume.Room(ctx); {
	case err != nil || room >= max(size/lowShare, 2*growth):
		return spaceAmple
	case room >= 0:
		return spaceLow
	}
	return spaceExhausted
}

// reclaim deletes points ahead of their retention, so that hosts can write. Low space costs only the points that a
// reachable standby has, or has passed in this term. Exhausted space costs the older points of this term in any case.
// The history from before a failover may be the only history that is left, and stays.
func (r *Record) reclaim(pressure spacePressure, inContact bool, now time.Time) {
	var expired []string
	for i := 0; pressure != spaceAmple && i < len(r.Points); i++ {
		p := &r.Points[i]
		replicated := p.AtPeer || r.own(p) && r.hasShared(p.Serial)
		dispensable := replicated && inContact || pressure == spaceExhausted && r.own(p)
		if dispensable && (r.covered(p) && !r.needed(p, now) || !inContact && r.isStuckOn(p, now)) {
			expired = append(expired, p.Stored)
			r.Reclaimed = now
		}
	}
	r.discard(expired...)
}

// isStuckOn reports whether p holds space although replication cannot use it: no new point fits, or the link has been
// down for long. The images have all of its writes, and without a base the sites compare checksums.
func (r *Record) isStuckOn(p *Point, now time.Time) bool {
	age := now.Sub(p.Taken)
	noRoom := api.Code(r.ProblemCode) == api.Full && age > r.Every
	return !r.awaitsDecision(p) && (noRoom || r.Problem != "" && r.covered(p) && age > 2*r.Every+baseGrace)
}

// Reclaim frees space right after an answer of the standby, or during a transfer.
func (e *Engine) Reclaim(ctx context.Context) error {
	if r, err := e.Store.Load(ctx); err != nil || e.pressure(ctx, &r) == spaceAmple {
		return err
	}
	r, found, err := e.survey(ctx, func(r *Record) error {
		r.reclaim(e.pressure(ctx, r), true, e.Clock.Now())
		return nil
	})
	if err != nil {
		return err
	}
	return e.dropGarbage(ctx, r, found)
}

// ProtectsImages reports whether a point keeps old data of images that hosts write to at this site.
func (r *Record) ProtectsImages(stored string) bool {
	p := r.stored(stored)
	return p != nil && r.hasImages() && r.own(p)
}

// CanSpare reports whether a point may be deleted at once, because a host could not write otherwise. That holds for the
// unpinned points that the primary has taken of its present images, and even for the base of the next transfer.
func (r *Record) CanSpare(stored string) bool {
	if p := r.stored(stored); p != nil {
		return r.ProtectsImages(stored) && !r.awaitsDecision(p)
	}
	return r.Role == primary && r.Making.Stored == stored || slices.Contains(r.Garbage, stored)
}
