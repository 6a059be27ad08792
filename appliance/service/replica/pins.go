package replica

import (
	"context"
	"encoding/json"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/service/problemkind"
	"lunar/appliance/service/replica/roles"
)

// lossPinTime is how long a standby keeps the last point with an image or a LUN. Routine deletions would otherwise fill
// its volume. The loss of at least half of the images pins the point permanently.
const lossPinTime = 14 * 24 * time.Hour

// PinReplicaPoint serves PUT /v1/replicas/{name}/points/{point}/pin.
func (svc *Service) PinReplicaPoint(ctx context.Context, name, point string) error {
	return svc.command(ctx, name, func(ctx context.Context, r *records.Replica, e *roles.Engine) error {
		p, err := e.Find(ctx, point, true)
		if err == nil {
			err = svc.runner.reserveForPin(ctx, r, p.Stored)
		}
		if err == nil {
			err = e.Pin(ctx, roles.Pin{Stored: p.Stored, Reason: string(api.PinManual)})
		}
		if err == nil {
			svc.recordEvent(ctx, r, "change", ": point %s was pinned", point)
		}
		return err
	})
}

// UnpinReplicaPoint serves DELETE /v1/replicas/{name}/points/{point}/pin.
func (svc *Service) UnpinReplicaPoint(ctx context.Context, name, point string) error {
	return svc.command(ctx, name, func(ctx context.Context, r *records.Replica, e *roles.Engine) error {
		err := e.Unpin(ctx, point, "")
		if err == nil {
			svc.recordEvent(ctx, r, "change", ": point %s was unpinned", point)
		}
		return err
	})
}

// pinLastCopy pins the newest point if the offered point lacks some of its images or LUNs. It runs before the transfer,
// so no crash lets the newest point expire unpinned.
func (v *replicaVolume) pinLastCopy(ctx context.Context, r *records.Replica, manifest json.RawMessage) error {
	svc, newest := v.record.svc, engineRecord(r).Newest()
	if newest == nil {
		return nil
	}
	loss, err := v.LossSince(ctx, newest.Stored, manifest, true)
	if err != nil || loss.Empty() {
		return err
	}
	pin := roles.Pin{Stored: newest.Stored, Reason: string(api.PinLost), Until: time.Now().UTC().Add(lossPinTime)}
	pin.Note = "later points lack " + shortList(loss.Images)
	switch {
	case len(loss.Images) == 0:
		pin.Note = "later points have no LUN for " + shortList(loss.Unmapped)
	case 2*len(loss.Images) >= newest.Images:
		pin.Until = time.Time{}
	case len(loss.Unmapped) == 0:
		pin.Reason = string(api.PinDeleted)
	}
	err = svc.engine(r, nil).Pin(ctx, pin)
	if api.CodeOf(err) == api.Full { // the other images still need their points
		svc.recordEvent(ctx, r, "warning", ": point %s is not pinned, although %s: %v", newest.Name(), pin.Note, err)
		return nil
	}
	return err
}

// unpinReturned unpins the points whose lost images and LUNs are all in p. After a failure the pins stay.
func (v *replicaVolume) unpinReturned(ctx context.Context, p roles.Point) {
	r, err := v.record.read(ctx)
	if err != nil || len(r.Pins) == 0 {
		return
	}
	manifest, err := v.Manifest(ctx, p)
	if err != nil {
		return
	}
	for _, pin := range r.Pins {
		i := slices.IndexFunc(r.Points, func(p roles.Point) bool { return p.Stored == pin.Stored })
		// An attacker could recreate empty images, so a permanent pin waits for an administrator.
		if i < 0 || pin.Until.IsZero() {
			continue
		}
		if loss, err := v.LossSince(ctx, pin.Stored, manifest, false); err == nil && loss.Empty() {
			_ = v.record.svc.engine(r, nil).Unpin(ctx, r.Points[i].Name(), pin.Reason)
		}
	}
}

var pinProblems = map[api.PinReason]*problemkind.Kind{
	api.PinDeleted:  problemkind.ReplicaDeleted,
	api.PinLost:     problemkind.ReplicaLost,
	api.PinMismatch: problemkind.ReplicaMismatch,
}

// problemsOfPins returns a problem for each automatic pin.
func problemsOfPins(d *api.Replica) (problems []api.Problem) {
	for _, p := range d.Points {
		for _, pin := range p.Pins {
			until := ""
			if !pin.Until.IsZero() {
				until = " until " + pin.Until.Format(time.DateOnly)
			}
			if kind := pinProblems[pin.Reason]; kind != nil {
				problems = append(problems, kind.Newf(problemkind.Subject{Name: d.Name, ID: p.Name},
					"point %s is pinned%s: %s", p.Name, until, pin.Note))
			}
		}
	}
	return problems
}
