package mirror

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/lease"
	"lunar/appliance/node/mirror/raid"
	"lunar/datapath/device/nbddev"
	"lunar/datapath/gate"
	"lunar/datapath/gate/gateproc"
	"lunar/datapath/gate/machine"
	"lunar/datapath/md"
	"lunar/internal/clock"
)

const (
	// copyLimit bounds the opening of a copy, and a read of its superblock.
	copyLimit = 5 * time.Second
	// arrivalLimit is how long a term waits for a current copy whose node is just bringing the volume online.
	arrivalLimit = 2 * time.Second
	// The pauses before a failed copy is added again. They grow, since each attempt on a hung disk pauses the volume.
	firstRejoinPause = 2 * time.Second
	maxRejoinPause   = 10 * time.Minute
)

var (
	errGatesClosed = errors.New("the array has stopped")
	// errNotReady means that a copy is not worth an attempt now. Its own node reports why.
	errNotReady = errors.New("it is not ready")
)

// gates implements raid.Gates with the gate process and nbd devices.
type gates struct {
	keeper  *Keeper
	record  raid.Record
	process *gateproc.Process
	array   *gateproc.Array
	over    context.Context // ends when the term must end
	end     context.CancelCauseFunc

	failures map[records.CopyID]*copyFailure // guarded by the keeper's turn

	mu   sync.Mutex              // guards legs, and is held while they are disconnected
	legs map[records.CopyID]*leg // nil once all gates are closed
}

type leg struct {
	device  nbddev.Leg
	socket  *os.File
	unguard func()
	copy    records.MirrorCopy
}

// copyFailure is why a copy has left the array, or cannot join it.
type copyFailure struct {
	session int64 // of its node, at that time
	problem string
	isDisk  bool // the disk is at fault, not the link
	at      time.Time
	pause   time.Duration
}

func (k *Keeper) newGates(ctx context.Context, record raid.Record) (*gates, error) {
	process, err := k.host.gateProcess(ctx)
	if err != nil {
		return nil, err
	}
	g := &gates{
		keeper: k, record: record, process: process,
		legs: map[records.CopyID]*leg{}, failures: map[records.CopyID]*copyFailure{},
	}
	g.array, err = process.NewArray(ctx, gateproc.ArrayOptions{
		VolumeID: k.volumeID, Term: termNumber(record.Term), Slowdown: k.host.Slowdown,
		Drop: func(ctx context.Context, name string, cause machine.Cause) machine.Outcome {
			id, err := copyOfGate(name)
			if id.Node == k.host.Node {
				k.ownReads.revoke() // first, because writes skip the copy as soon as its drop is recorded
			}
			if err == nil {
				err = record.Drop(ctx, id)
			}
			k.log.Warn("dropping a copy of the mirror", "copy", name, "cause", string(cause), "error", err)
			return raid.Outcome(err)
		},
		Mark: func(ctx context.Context) machine.Outcome { return raid.Outcome(record.MarkBitmapIncomplete(ctx)) },
	})
	if err != nil {
		return nil, err
	}
	g.over, g.end = context.WithCancelCause(context.WithoutCancel(ctx))
	go func() {
		<-g.array.Done()
		g.end(g.array.Err())
	}()
	return g, nil
}

// whyOver returns nil until the term must end, and then the reason.
func (g *gates) whyOver() error { return context.Cause(g.over) }

// Open implements raid.Gates.
func (g *gates) Open(ctx context.Context, c records.MirrorCopy, current bool) (md.Leg, error) {
	if err := g.checkReady(ctx, c, current); err != nil {
		return md.Leg{}, err
	}
	limited, cancel := context.WithTimeout(ctx, g.keeper.host.scaled(copyLimit))
	defer cancel()
	path, err := g.open(limited, c, current)
	if err != nil && ctx.Err() == nil {
		f := g.failureOf(c)
		f.problem = err.Error()
		f.isDisk = false
		f.session = g.keeper.host.view().Nodes[c.Node].Session
	}
	return md.Leg{Path: path, Remote: c.Node != g.keeper.host.Node}, err
}

// checkReady spares the attempts that could only run into their timeout, or that have failed too recently.
func (g *gates) checkReady(ctx context.Context, c records.MirrorCopy, current bool) error {
	h := g.keeper.host
	for began := time.Now(); ; {
		node, present := h.view().Nodes[c.Node]
		status := node.Copies[g.keeper.volumeID].DiskStatus
		if m := g.keeper.record(); m.Replacement.ID() == c.ID() {
			status = *cmp.Or(node.Copies[g.keeper.volumeID].Replacement, &elections.DiskStatus{})
		}
		if f := g.failureOf(c); !current && f.session == node.Session && time.Since(f.at) < f.pause {
			return errNotReady
		}
		switch {
		case status.Serving && !status.Failed:
			return nil
		case !current || !present || node.Stopping || status.Failed || status.Restarting,
			time.Since(began) > h.scaled(arrivalLimit):
			return errNotReady
		}
		if err := clock.Sleep(ctx, lease.ViewPoll); err != nil {
			return err
		}
	}
}

func (g *gates) failureOf(c records.MirrorCopy) *copyFailure {
	if g.failures[c.ID()] == nil {
		g.failures[c.ID()] = &copyFailure{}
	}
	return g.failures[c.ID()]
}

func (g *gates) open(ctx context.Context, c records.MirrorCopy, current bool) (path string, err error) {
	clusterAddress, _ := g.keeper.host.Membership.AddressOf(c.Node)
	address, err := gateAddress(c.Node, clusterAddress)
	if err != nil {
		return "", err
	}
	target := gateproc.Target{Name: gateName(c.ID()), Node: c.Node, Copy: copyName(c.DiskID), Address: address}
	if _, err := g.array.Open(ctx, target); err != nil {
		return "", err
	}
	if path, err = g.attach(ctx, c, current); err == nil {
		return path, nil
	}
	closeErr := g.Close(ctx, c.ID())
	// An Attach can take effect after its time limit. The gate of a current copy then works, and refuses to be closed.
	if closeErr != nil && current {
		if _, hasLeg := statusOf(g.status(), c.ID()); hasLeg {
			return path, nil
		}
	}
	return "", errors.Join(err, closeErr)
}

func (g *gates) attach(ctx context.Context, c records.MirrorCopy, current bool) (path string, err error) {
	name := gateName(c.ID())
	if err := md.RepairBitmap(g.array.Disk(ctx, name), c.DiskSize); err != nil {
		return "", err
	}
	l, err := g.createLeg(ctx, c)
	if err != nil {
		return "", err
	}
	path = l.device.Path()
	err = g.array.Attach(ctx, name, gateproc.Leg{Path: path, Socket: l.socket, DiskSize: c.DiskSize, Current: current})
	return path, err
}

func (g *gates) createLeg(ctx context.Context, c records.MirrorCopy) (l *leg, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.legs == nil {
		return nil, errGatesClosed
	}
	k := g.keeper
	l = &leg{copy: c, unguard: func() {}}
	l.device, l.socket, err = nbddev.Create(nbddev.Options{
		VolumeID: k.volumeID, Copy: copyName(c.DiskID), Size: md.LegSize(c.DiskSize),
		SectorSize: int64(k.opened.SectorSize), MaxRequest: gate.MaxRequest, MaxDiscard: gate.MaxDiscard,
	})
	if err != nil {
		return nil, err
	}
	g.legs[c.ID()] = l
	unguard, err := k.host.guardLeg(ctx, g.process, l.device, l.socket)
	if err != nil {
		return nil, err
	}
	l.unguard = unguard
	return l, nil
}

func (g *gates) hasLeg(id records.CopyID) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.legs[id] != nil
}

func (g *gates) diskSize(id records.CopyID) (int64, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if l := g.legs[id]; l != nil {
		return l.copy.DiskSize, nil
	}
	return 0, errGatesClosed
}

// Superblock implements raid.Gates.
func (g *gates) Superblock(ctx context.Context, id records.CopyID) (md.Superblock, error) {
	size, err := g.diskSize(id)
	if err != nil {
		return md.Superblock{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, g.keeper.host.scaled(copyLimit))
	defer cancel()
	return md.ReadSuperblock(g.array.Disk(ctx, gateName(id)), size)
}

// Cover implements raid.Gates.
func (g *gates) Cover(ctx context.Context, id records.CopyID) error {
	return g.array.Cover(ctx, gateName(id))
}

// Drop implements raid.Gates.
func (g *gates) Drop(ctx context.Context, id records.CopyID) error {
	return g.array.Drop(ctx, gateName(id))
}

// status describes the gates. It is empty once the term must end, which also bounds the wait for the gate process.
func (g *gates) status() []gate.Status {
	all, _ := g.array.Status(g.over)
	return all
}

func statusOf(all []gate.Status, id records.CopyID) (s gate.Status, hasLeg bool) {
	i := slices.IndexFunc(all, func(s gate.Status) bool { return s.Copy == gateName(id) })
	if i < 0 {
		return s, false
	}
	return all[i], true
}

// Failed implements raid.Gates.
func (g *gates) Failed(id records.CopyID) bool {
	s, _ := statusOf(g.status(), id)
	return s.State != machine.Working
}

// Close implements raid.Gates. It does not end with ctx, because a gate that is half closed could not be opened again.
func (g *gates) Close(_ context.Context, id records.CopyID) error {
	last, _ := statusOf(g.status(), id)
	if err := g.array.Remove(g.over, gateName(id)); err != nil { //nolint:contextcheck // see above
		return err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	l := g.legs[id]
	if l == nil {
		return nil
	}
	if err := removeLegs(l); err != nil {
		return err
	}
	delete(g.legs, id)
	g.noteFailure(l.copy, last)
	return nil
}

// noteFailure remembers why a copy has left, and when to try it again.
func (g *gates) noteFailure(c records.MirrorCopy, last gate.Status) {
	if last.Cause == machine.Requested {
		return
	}
	f := g.failureOf(c)
	session := g.keeper.host.view().Nodes[c.Node].Session
	if session != f.session || time.Since(f.at) > 2*maxRejoinPause || last.Cause == machine.SessionBroken {
		f.pause = 0
	}
	f.session = session
	f.at = time.Now()
	f.pause = min(max(2*f.pause, firstRejoinPause), maxRejoinPause)
	f.problem, f.isDisk = explainGate(last, c.Node == g.keeper.host.Node)
}

// CloseAll implements raid.Gates. It also fails the requests that the gates hold, under the conditions of endTerm.
func (g *gates) CloseAll(ctx context.Context) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.legs == nil {
		return nil
	}
	g.end(errGatesClosed)
	g.keeper.ownReads.revoke()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), g.keeper.host.scaled((maxSilentTicks+1)*pingInterval))
	defer cancel()
	if err := g.array.Close(ctx); err != nil {
		g.keeper.host.closeProcess(ctx, g.process)
	}
	if err := removeLegs(slices.Collect(maps.Values(g.legs))...); err != nil {
		return err
	}
	g.legs = nil
	return nil
}

// abandonWhenOver calls CloseAll as soon as ctx or the term ends, unless keep is called first. keep waits for that call.
func (g *gates) abandonWhenOver(ctx context.Context) (keep func()) {
	kept, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		select {
		case <-kept:
			return
		case <-ctx.Done():
		case <-g.over.Done():
		}
		if err := g.CloseAll(ctx); err != nil {
			g.keeper.log.Error("cannot disconnect the mirror's copies", "error", err)
		}
	}()
	return func() {
		close(kept)
		<-done
	}
}

// removeLegs removes legs whose gates have been closed or killed. It can be repeated after an error.
func removeLegs(legs ...*leg) error {
	var sockets []*os.File
	var devices []nbddev.Leg
	for _, l := range legs {
		sockets = append(sockets, l.socket)
		devices = append(devices, l.device)
	}
	if err := gateproc.Disconnect(sockets, devices); err != nil {
		return err
	}
	for _, l := range legs {
		l.unguard()
		_ = l.socket.Close() // it has been shut down
	}
	return nil
}
