package mover

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/peers"
	"lunar/appliance/node/swap"
	"lunar/appliance/service/images"
	"lunar/appliance/service/replica"
	"lunar/datapath/coordinator"
	"lunar/datapath/protocol"
	"lunar/datapath/volume"
)

const (
	// maxOpenTries is how often a move that has not begun to copy may find its image open for a program.
	maxOpenTries = 4
	// maxRestarts bounds the attempts that are given up so that a late snapshot shares its blocks with the image.
	maxRestarts = 2
)

// copyAndSwap returns nil once the destination has the image.
func (a *moveAttempt) copyAndSwap(ctx context.Context) (err error) {
	err = a.findVolumes(ctx)
	// Clones can fill the source volume even while the destination is unavailable.
	if err := cmp.Or(a.watchClones(ctx), err); err != nil {
		return err
	}
	source, err := a.from.open(ctx, a.move.From.Path, protocol.ImageID(a.move.File))
	if isUnreachable(err) {
		return fatal("the image was deleted, renamed or replaced")
	}
	if err != nil {
		return err
	}
	defer func() { _ = closeImages(ctx, source) }() // an error must not hide the swap
	if err := a.prepare(ctx, source); err != nil {
		return err
	}
	image := sourcePoint{FileRef: coordinator.FileRef{Path: source.Path(), ID: source.ID()}, taken: math.MaxInt64}
	image.size = source.Size()
	points, err := a.copyHistory(ctx, image)
	if err != nil {
		return err
	}
	var held time.Duration
	err = a.whileTracked(ctx, source, func(l *swap.Leader, size int64) (err error) {
		image.size = size
		held, err = a.arrive(ctx, &rangeCopier{attempt: a, from: source, leader: l}, image, points)
		return err
	})
	if err != nil {
		return err
	}
	return a.store(ctx, func(m *records.Move) { m.Hold = held })
}

// prepare clears away what an earlier attempt has left, and finds what would fail the move after a long copy.
func (a *moveAttempt) prepare(ctx context.Context, source *volume.Image) error {
	if err := a.checkNotSuperseded(ctx); err != nil {
		return err
	}
	if err := a.takeWork(ctx); err != nil {
		return err
	}
	if err := a.removeArrival(ctx); err != nil {
		return err
	}
	if _, err := a.to.io.File(ctx, a.move.To.Path); !isAbsent(err) {
		return a.explainTaken(err)
	}
	st, err := a.from.io.Stat(ctx, source.Path())
	if err == nil {
		a.thick, err = images.IsThick(ctx, a.from.att, st)
	}
	if err != nil || a.record.Done > 0 {
		return err
	}
	err = a.whileTracked(ctx, source, func(*swap.Leader, int64) error { return nil })
	if e := (*api.Error)(nil); errors.As(err, &e) && e.Code == api.Refused {
		if a.openTries++; a.openTries == maxOpenTries {
			return fatalError{err}
		}
	}
	return err
}

// removeArrival deletes the copy that an earlier attempt has named. The caller has taken over that attempt's
// folder, and knows that the source still has the image.
func (a *moveAttempt) removeArrival(ctx context.Context) error {
	if a.record.Arrival == 0 {
		return nil
	}
	err := untilClosed(ctx, func() error {
		return unlessUnreachable(a.to.io.RemoveFile(ctx, a.move.To.Path, protocol.ImageID(a.record.Arrival)))
	})
	if err != nil {
		return err
	}
	return a.store(ctx, func(m *records.Move) { m.Arrival = 0 })
}

// departingImage implements swap.Source.
type departingImage struct {
	*coordinator.Departure
	depart func()
}

// Depart implements swap.Source.
func (d departingImage) Depart() { d.depart() }

// whileTracked runs work while all nodes log their changes of the image, which has that size. After an error the
// departure is left to the next attempt, which learns whether the image has moved.
func (a *moveAttempt) whileTracked(
	ctx context.Context, source *volume.Image, work func(l *swap.Leader, size int64) error,
) error {
	d, err := a.coordinator.Departures.BeginDeparture(ctx, a.move.ID, source.ID())
	if err != nil {
		return err
	}
	var holders []string
	for _, node := range d.Holders {
		holders = append(holders, string(node))
	}
	line := a.svc.deps.Peers.NewLine()
	defer line.Close()
	l, err := swap.Track(ctx, swap.LeaderDeps{
		Move: swap.Move{ID: a.move.ID, From: a.move.From, To: a.move.To, File: a.move.File}, Node: a.svc.deps.Node,
		Source:  departingImage{d, func() { a.coordinator.Departures.EndDeparture(a.move.ID, source.ID(), true) }},
		Arbiter: databaseArbiter{a.svc.deps.DB}, Propose: a.propose,
		Call: func(ctx context.Context, node string, o swap.Order) (swap.Report, error) {
			return a.svc.call(ctx, line, node, o)
		},
	}, holders)
	if err != nil {
		return err
	}
	a.leader.Store(l)
	err = work(l, d.Size)
	if l.Close(ctx); err == nil {
		a.coordinator.Departures.EndDeparture(a.move.ID, source.ID(), false) // a departure that has been made stays
	}
	return err
}

func (svc *Service) call(ctx context.Context, line *peers.Line, node string, o swap.Order) (swap.Report, error) {
	all := append(svc.deps.Peers.All(), svc.deps.Peers.Self())
	i := slices.IndexFunc(all, func(m records.Member) bool { return m.Name == node })
	if i < 0 {
		return swap.Report{}, api.Errorf(api.Unavailable, "node %s has left the cluster", node)
	}
	return orderCall.OnLine(ctx, line, all[i], o)
}

// arrive copies the image itself, gives the copy its name, and swaps. It returns how long the hosts were held.
func (a *moveAttempt) arrive(
	ctx context.Context, c *rangeCopier, image sourcePoint, points []sourcePoint,
) (held time.Duration, err error) {
	d, err := a.leastDifference(ctx, image, points)
	if err != nil {
		return 0, err
	}
	at := a.work + "/" + imageFile
	id, err := a.makeFile(ctx, at, d.base, image.size)
	if err != nil {
		return 0, err
	}
	err = a.withCopy(ctx, c, at, id, func() error {
		a.expect(d.bytes)
		c.solid = d.solid
		err := c.Copy(ctx, d.ranges, true)
		if c.solid = false; err != nil {
			return err
		}
		return errors.Join(c.verify(ctx, image), c.Flush()) // verify also catches up with the hosts
	})
	if err == nil {
		err = a.restartForSnapshots(ctx)
	}
	if err == nil {
		err = a.publish(ctx, at, id, image.size)
	}
	if err != nil {
		return 0, err
	}
	err = a.withCopy(ctx, c, a.move.To.Path, id, func() (err error) {
		held, err = c.leader.Swap(ctx, uint64(id), c)
		return err
	})
	return held, err
}

// withCopy has the copier write the file at a path while work runs.
func (a *moveAttempt) withCopy(
	ctx context.Context, c *rangeCopier, at string, id protocol.ImageID, work func() error,
) (err error) {
	if c.to, err = a.to.open(ctx, at, id); err != nil {
		return err
	}
	return errors.Join(work(), closeImages(ctx, c.to))
}

// restartForSnapshots returns errAgain if the image has a snapshot without a copy. One that is copied after the swap
// shares only with the points before it.
func (a *moveAttempt) restartForSnapshots(ctx context.Context) error {
	snapshots, err := a.coordinator.Snapshots.OwnSnapshots(ctx, a.move.From.Path)
	lacksCopy := func(s protocol.Snapshot) bool { return !s.Unverified && a.copies[a.copyPath(s.ID)] == 0 }
	if err != nil || !slices.ContainsFunc(snapshots, lacksCopy) || a.restarts == maxRestarts {
		return err
	}
	a.restarts++
	return errAgain
}

// checkReplicas ends the move if one of its places has come to belong to another site since it was planned.
func (a *moveAttempt) checkReplicas(ctx context.Context) error {
	all, err := a.svc.deps.DB.ReplicaStore().List(ctx)
	for i := range all {
		r, role := &all[i], api.ReplicaRole(all[i].Role)
		has := func(p records.ImagePlace) bool { return r.VolumeID == p.VolumeID && replica.Covers(r, p.Path) }
		if !r.Deleting && role != api.ReplicaPrimary && (has(a.move.To) || has(a.move.From) && role != api.ReplicaStandby) {
			return fatal("the source or destination of the move belongs to replica %s, which is %s", r.Name, r.Role)
		}
	}
	return err
}

// publish gives the closed copy all that the image has besides its data, and its name. The nodes open it by that,
// and its coordinator shows it to nobody else until the swap.
func (a *moveAttempt) publish(ctx context.Context, at string, id protocol.ImageID, size int64) error {
	if err := a.checkReplicas(ctx); err != nil {
		return err
	}
	if err := a.cutToSize(ctx, at, size); err != nil {
		return err
	}
	if err := a.copyMetadata(ctx, at, id); err != nil {
		return err
	}
	if err := a.makeFolders(ctx); err != nil {
		return a.explainTaken(err)
	}
	if err := a.store(ctx, func(m *records.Move) { m.Arrival, m.Waiting = uint64(id), "" }); err != nil {
		return err
	}
	a.svc.syncNodes(ctx)
	if err := a.to.io.MoveFile(ctx, at, id, a.move.To.Path, false); err != nil {
		return a.explainTaken(err)
	}
	return nil
}
