package export

import (
	"context"
	"errors"
	"fmt"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/swap"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/volume"
)

// movingImage implements swap.ImageAccess. It switches the image below a unit, which stays mapped with its
// reservations and sessions. The table follows later, when it reads the LUN's new record.
type movingImage struct {
	tbl     *Table
	node    string // this node's name
	move    swap.Move
	source  *volume.Image // its own open
	unit    *Unit         // nil: no LUN maps the image here
	opens   int           // of source on this node, while nobody else has it open
	changes *volume.ChangeLog
	spare   *volume.Image // the copy, and after the switch the unit's open of source; may be nil
	outcome chan struct{} // closed at the end of the present hold
}

// OpenMoving returns the table's swap.OpenFunc.
func (tbl *Table) OpenMoving(node string) swap.OpenFunc {
	return func(ctx context.Context, m swap.Move, leads bool) (swap.ImageAccess, error) {
		mi := &movingImage{tbl: tbl, node: node, move: m, opens: 1}
		_ = mi.withVolume(m.From.VolumeID, func(v *volume.Volume) error {
			mi.source = v.ShareImage(protocol.ImageID(m.File))
			return nil
		})
		if mi.source == nil {
			return nil, api.Errorf(api.Unavailable, "node %s is opening or closing the image", node)
		}
		mi.changes = mi.source.LogChanges()
		if mi.unit = tbl.unit(keyOf(m.From)); mi.unit != nil {
			mi.opens++
		}
		if leads {
			mi.opens++
		}
		if err := mi.checkOpens(mi.source.Opens()); err != nil {
			mi.Close(ctx)
			return nil, err
		}
		return mi, nil
	}
}

func keyOf(p records.ImagePlace) unitKey { return unitKey{p.VolumeID, p.Path} }

// withVolume does not keep the volume borrowed: the images that are open keep it online.
func (mi *movingImage) withVolume(id string, fn func(*volume.Volume) error) error {
	v := mi.tbl.deps.Volumes.ByID(id)
	if v == nil {
		return api.Errorf(api.Unavailable, "the source or destination volume is unknown to node %s", mi.node)
	}
	att, release := v.TryBorrow()
	defer release()
	if att == nil {
		return api.Errorf(api.Unavailable, "volume %s is offline on node %s, which serves the image",
			v.Name(), mi.node)
	}
	return fn(att.IO)
}

// checkOpens refuses an image that anybody but its unit could write. A unit leaves the table before it closes
// its image, so the table is read after the opens were counted.
func (mi *movingImage) checkOpens(opens int) error {
	switch u := mi.tbl.unit(keyOf(mi.move.From)); {
	case u != mi.unit || u != nil && (u.image.Image() != mi.source || u.image.Gone()) || opens < mi.opens:
		return api.Errorf(api.Unavailable, "the image was mapped or unmapped on node %s meanwhile", mi.node)
	case opens > mi.opens:
		return api.Errorf(api.Refused, "a program or an import has the image open on node %s", mi.node).
			WithHint("close it in /ClusterStorage on that node; an image in use can be moved only if it is " +
				"accessed as a LUN")
	}
	return nil
}

// Changes implements swap.ImageAccess.
func (mi *movingImage) Changes() ([]layout.Range, error) {
	if mi.tbl.unit(keyOf(mi.move.From)) != mi.unit {
		return nil, errors.New("the image was mapped or unmapped meanwhile")
	}
	return mi.changes.Take()
}

// Slow implements swap.ImageAccess.
func (mi *movingImage) Slow(credit int64, within time.Duration) {
	if mi.unit != nil {
		mi.unit.image.Slow(credit, within)
	}
}

// Prepare implements swap.ImageAccess.
func (mi *movingImage) Prepare(ctx context.Context, arrival uint64) error {
	if mi.unit == nil {
		return nil
	}
	return mi.withVolume(mi.move.To.VolumeID, func(v *volume.Volume) error {
		im, err := v.OpenImage(ctx, mi.move.To.Path)
		if err != nil {
			return err
		}
		if uint64(im.ID()) != arrival || im.Size() != mi.source.Size() {
			return errors.Join(fmt.Errorf("image %s is not the copy created by the move",
				im.Path()), closeImage(ctx, im))
		}
		mi.spare = im
		return nil
	})
}

// Hold implements swap.ImageAccess.
func (mi *movingImage) Hold(ctx context.Context) error {
	outcome := make(chan struct{})
	mi.outcome = outcome
	if err := mi.checkOpens(mi.source.BlockOpens(true)); err != nil {
		return err
	}
	if mi.unit != nil {
		mi.unit.swapping.Store(&outcome)
		mi.unit.image.Hold() //nolint:contextcheck // its timer outlives the call
	}
	return mi.source.AwaitIdle(ctx)
}

// Resume implements swap.ImageAccess.
func (mi *movingImage) Resume() {
	defer close(mi.outcome)
	if mi.source.BlockOpens(false); mi.unit != nil {
		mi.unit.image.Resume()
	}
}

// Switch implements swap.ImageAccess. Opens of the old image stay blocked until it is closed.
func (mi *movingImage) Switch() {
	defer close(mi.outcome)
	if mi.unit != nil {
		to := keyOf(mi.move.To)
		mi.spare = mi.unit.image.Switch(mi.spare)
		mi.unit.place.Store(&to)
	}
}

// Leave implements swap.ImageAccess. Table.ReopenGoneImages then asks the database and the coordinator.
func (mi *movingImage) Leave() {
	defer close(mi.outcome)
	if mi.unit != nil {
		mi.unit.image.Leave()
	}
}

// Close implements swap.ImageAccess.
func (mi *movingImage) Close(ctx context.Context) {
	mi.changes.Stop()
	mi.Slow(0, 0) //nolint:contextcheck // its timer outlives the call
	for _, im := range []*volume.Image{mi.spare, mi.source} {
		if im == nil {
			continue
		}
		if err := closeImage(ctx, im); err != nil {
			mi.tbl.deps.Log.Warn("cannot close an image during a move", "image", im.Path(), "error", err)
		}
	}
}

// closeImage does not give up with ctx, since nothing refers to the image afterwards. The volume bounds the wait.
func closeImage(ctx context.Context, im *volume.Image) error {
	return im.Close(context.WithoutCancel(ctx))
}

// swapWait bounds the wait for a unit that is held to learn where its image is.
const swapWait = 5 * time.Second

// followUnit reports whether a unit's image is at key, and files the unit there if so. The caller holds the
// change lock.
func (tbl *Table) followUnit(ctx context.Context, u *Unit, key unitKey) bool {
	if outcome := u.swapping.Load(); outcome != nil {
		ctx, cancel := context.WithTimeout(ctx, swapWait)
		defer cancel()
		select {
		case <-*outcome:
		case <-ctx.Done():
		}
	}
	if *u.place.Load() != key {
		return false
	}
	tbl.mu.Lock()
	defer tbl.mu.Unlock()
	tbl.units.put(key, u)
	return true
}

// hasMoved reports whether two records of a LUN name the same disk in different places.
func hasMoved(before, now records.LUN) bool {
	return before.NAA == now.NAA && before.Serial == now.Serial && before.Place() != now.Place()
}

// relocate gives a LUN the record of its image's new place. Where this node has missed the swap, the LUN stays
// mapped and is not ready until Apply opens it. The caller holds the change lock.
func (tbl *Table) relocate(ctx context.Context, owner *exportedTarget, l *mappedLUN, now records.LUN) error {
	var errs []error
	if u := l.unit; u != nil && !tbl.followUnit(ctx, u, keyOf(now.Place())) {
		for _, t := range tbl.sortedTargets() { // there must not be two units of one identity
			for _, other := range tbl.lunsOf(t) {
				if other.unit == u {
					errs = append(errs, tbl.makeUnavailable(ctx, t, other, "its image has moved"))
				}
			}
		}
	}
	tbl.mu.Lock()
	defer tbl.mu.Unlock()
	tbl.mappings.remove(owner, l)
	l.record, l.relocated = now, true
	tbl.mappings.add(owner, l)
	return errors.Join(errs...)
}

// volumeID returns the volume that the LUN's commands go to.
func (l *mappedLUN) volumeID() string {
	if l.unit != nil {
		return l.unit.place.Load().volumeID
	}
	return l.record.VolumeID
}
