package roles

import (
	"context"
	"time"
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
	if r.Role != primary || len(r.Points) < 2 {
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
// reachable standby has. Exhausted space also costs the older points of this term. The history from before a failover
// may be the only history that is left, and stays.
func (r *Record) reclaim(pressure spacePressure, now time.Time) {
	inContact := r.Problem == "" && !r.tookOver()
	var expired []string
	for i := 0; pressure != spaceAmple && i < len(r.Points); i++ {
		p := &r.Points[i]
		dispensable := p.AtPeer && inContact || pressure == spaceExhausted && r.own(p)
		// Without a base, the sites compare checksums when the link returns.
		outdated := r.Problem != "" && !r.pinned(p) && now.Sub(p.Taken) > 2*r.Every+baseGrace
		if dispensable && r.covered(p) && (outdated || !r.needed(p, now)) {
			expired = append(expired, p.Stored)
			r.Reclaimed = now
		}
	}
	r.discard(expired...)
}

// Reclaim frees space during a long transfer, when no step does.
func (e *Engine) Reclaim(ctx context.Context) error {
	if r, err := e.Store.Load(ctx); err != nil || e.pressure(ctx, &r) == spaceAmple {
		return err
	}
	r, found, err := e.survey(ctx, func(r *Record) error {
		if r.Problem == "" { // the transfer keeps its base
			r.reclaim(e.pressure(ctx, r), e.Clock.Now())
		}
		return nil
	})
	if err != nil {
		return err
	}
	return e.dropGarbage(ctx, r, found)
}
