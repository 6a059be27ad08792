package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/mirror/raid"
	"lunar/datapath/front"
	"lunar/datapath/md"
)

// The limits of a resync's bandwidth, in bytes per second.
const (
	DefaultResyncLimit = 800 << 20
	MinResyncLimit     = 256 << 10
	MaxResyncLimit     = 4 << 30
)

const (
	// orderlyStopLimit is how long an array may take to stop in order. It leaves time to drop a copy that hangs.
	orderlyStopLimit = 8 * time.Second
	// maxStopLimit bounds that under a slowdown, because the caller hands the volume over within lease.HandOverLimit.
	maxStopLimit = 12 * time.Second
	// permitInterval is how often the permit for reads beside md is reviewed.
	permitInterval = time.Second
	// returnLimit is how long a replacement waits for a copy that has become stale, as it does for a reboot.
	returnLimit = 10 * time.Minute
)

// term is the array that this node runs while it coordinates.
type term struct {
	coordinator raid.Coordinator
	array       md.Array
	gates       *gates
	verifyTasks verifyTasks

	serving       bool  // the array has started, and the front leads to it
	resyncLimit   int64 // that the array has
	permitChecked time.Time
	resync        md.ResyncWatch
	abandoned     error // why md has given up the resync that is pending
}

// Promote starts the array for a term whose predecessor can no longer read, and opens the front. The caller has claimed
// the mount. After an error it calls Demote.
func (k *Keeper) Promote(ctx context.Context, elected *elections.Term) error {
	if err := k.endTerm(ctx); err != nil { // the claim has kept the keeper from ending a term that failed to mount
		return err
	}
	if err := k.takeTurn(ctx); err != nil {
		return err
	}
	defer k.endTurn()
	if err := k.startTerm(ctx, elected.Key()); err != nil {
		return fmt.Errorf("start the mirror: %w", err)
	}
	return nil
}

func (k *Keeper) startTerm(ctx context.Context, key int64) error {
	m, err := k.host.DB.MirrorInTerm(ctx, k.volumeID, key)
	if err != nil {
		return err
	}
	if err := k.moveMetadata(ctx, &m, key); err != nil {
		return err
	}
	record := raid.Record{Store: k.host.DB, VolumeID: k.volumeID, Term: raid.Term{Key: key, Nonce: m.LinkNonce}}
	g, err := k.newGates(ctx, record)
	if err != nil {
		return err
	}
	t := &term{array: md.ArrayOf(k.volumeID), gates: g}
	t.coordinator = raid.Coordinator{Node: k.host.Node, Record: record, Array: idleArray{t.array, &t.verifyTasks}, Gates: g}
	k.term = t
	k.termGates.Store(g)
	// Until the front opens, no write can be acknowledged, so the requests that gates hold may be failed.
	keep := g.abandonWhenOver(ctx)
	err = t.coordinator.Start(ctx)
	keep()
	if err != nil {
		return err
	}
	if err := g.whyOver(); err != nil { // the legs may have been disconnected during Start's last step
		return err
	}
	started, err := t.array.Status() // after a restore of the database, the file system can be larger than m.Size
	if err != nil {
		return err
	}
	if err := k.growFront(started.Size); err != nil {
		return err
	}
	var st unix.Stat_t
	if err := unix.Stat(t.array.Path(), &st); err != nil {
		return fmt.Errorf("%s: %w", t.array.Path(), err)
	}
	if err := k.front.Open(front.Backend{Number: st.Rdev}); err != nil {
		return err
	}
	t.serving = true
	go k.watchTerm(g)
	return nil
}

// watchTerm ends the node's incarnation if the gates give up while the volume is mounted. They then hold its I/O for
// ever, and only the guard may release that, after it has killed lunard (rule 7).
func (k *Keeper) watchTerm(g *gates) {
	<-g.over.Done()
	if cause := g.whyOver(); !errors.Is(cause, errGatesClosed) && k.hooks.Mounted() {
		k.host.endHeldTerm(k.volumeID, fmt.Sprintf("the mirror of volume %s has stopped: %v", k.hooks.Name(), cause))
	}
}

// Demote closes the front and stops the array. It fails while the volume is mounted here.
func (k *Keeper) Demote(ctx context.Context) error {
	return k.hooks.WhileIdle(ctx, func() error { return k.endTerm(ctx) })
}

// endTerm closes the front and stops the array, in order if the gates allow. The volume must not be mounted, and no I/O
// may wait to be acknowledged, because md can report writes as done that abandoned gates have held.
func (k *Keeper) endTerm(ctx context.Context) error {
	g := k.termGates.Load()
	if g == nil {
		return nil
	}
	orderly, cancel := context.WithTimeout(ctx, k.host.stopLimit())
	defer cancel()
	defer g.abandonWhenOver(orderly)() // this also releases a step that waits for md
	if err := k.takeTurn(ctx); err != nil {
		return err
	}
	defer k.endTurn()
	t := k.term
	if t == nil || t.gates != g {
		return nil
	}
	t.serving = false
	if err := k.front.Close(ctx); err != nil {
		return err
	}
	if err := t.coordinator.Stop(ctx); err != nil {
		return fmt.Errorf("stop the mirror's array: %w", err)
	}
	k.term = nil
	k.termGates.Store(nil)
	return nil
}

func (h *Host) stopLimit() time.Duration { return min(h.scaled(orderlyStopLimit), maxStopLimit) }

// stepTerm brings the array one step closer to the record, and reports whether more may be due. The caller holds the
// keeper's turn.
func (k *Keeper) stepTerm(ctx context.Context, m *records.Mirror) (progressed bool, err error) {
	t := k.term
	if !t.serving {
		return false, nil
	}
	if err := t.gates.whyOver(); err != nil {
		return false, err
	}
	if limit := cmp.Or(m.ResyncLimit, DefaultResyncLimit); limit != t.resyncLimit {
		if err := t.array.SetResyncLimit(limit); err != nil {
			return false, err
		}
		t.resyncLimit = limit
	}
	t.coordinator.HoldReplacement = k.awaitedCopy(m) != ""
	action, err := t.coordinator.Step(ctx, *m)
	t.abandoned = nil
	switch {
	case errors.Is(err, raid.ErrTermOver), errors.Is(err, raid.ErrStuck):
		t.gates.end(err)
		return false, err
	case errors.Is(err, raid.ErrResyncAbandoned):
		t.abandoned = raid.ErrResyncAbandoned
	case err == nil && action != raid.ActionNone:
		k.log.Info("mirror", "action", string(action))
		if action == raid.ActionAdmit { // Linux 6.1 narrows them whenever it restarts a recovery
			err = t.array.WidenRequests()
		}
		return true, err
	}
	// A copy that cannot be added must not hold up the care of the others.
	return false, errors.Join(err, k.maintain(ctx, m))
}

// awaitedCopy returns the node of a stale copy that goes ahead of a replacement, or "". Copies are resynced one at a
// time. A stale one restores the redundancy sooner, and would need a full resync once a replacement has begun. A running
// replacement goes on, because md resyncs in full for the rest of the term after an interruption. The caller holds the
// keeper's turn.
func (k *Keeper) awaitedCopy(m *records.Mirror) string {
	view, g := k.host.view(), k.term.gates
	if !m.IsReplacing() || g.hasLeg(m.Replacement.ID()) && k.term.abandoned == nil {
		return ""
	}
	for _, c := range m.Copies {
		status, _ := view.Copy(c.Node, k.volumeID)
		if m.IsCurrent(c.Node) || status.Failed {
			continue
		}
		recent := time.Since(c.StaleSince) < returnLimit
		untried := g.failureOf(c).session != view.Nodes[c.Node].Session
		if recent || status.Serving && untried {
			return c.Node
		}
	}
	return ""
}

func (k *Keeper) maintain(ctx context.Context, m *records.Mirror) error {
	if t := k.term; time.Since(t.permitChecked) >= permitInterval {
		t.permitChecked = time.Now()
		k.permitOwnReads(t, m) //nolint:contextcheck // the permit outlasts the step
		if err := t.resync.Step(t.array); err != nil {
			return err
		}
	}
	return k.verify(ctx, m)
}

// RemoveCopy takes a node's copy off the mirror, unless no other copy is current. This node must coordinate.
func (k *Keeper) RemoveCopy(ctx context.Context, node string) error {
	g := k.termGates.Load()
	if g == nil {
		return api.Errorf(api.Busy, "node %s does not coordinate volume %s", k.host.Node, k.hooks.Name()).
			WithHint("run the command again")
	}
	return g.record.RemoveCopy(ctx, node)
}

// idleArray interrupts a verification before each change, because md runs one task at a time.
type idleArray struct {
	md.Array
	verifyTasks *verifyTasks
}

func (a idleArray) idle() md.Array {
	a.verifyTasks.stop()
	return a.Array
}

func (a idleArray) Stop(ctx context.Context) error        { return a.idle().Stop(ctx) }
func (a idleArray) SetSlots(copies int) error             { return a.idle().SetSlots(copies) }
func (a idleArray) Add(leg md.Leg, how md.Recovery) error { return a.idle().Add(leg, how) }
func (a idleArray) Grow(size int64) error                 { return a.idle().Grow(size) }
func (a idleArray) Drain() error                          { return a.idle().Drain() }
func (a idleArray) WriteSuperblocks() error               { return a.idle().WriteSuperblocks() }

func (a idleArray) Remove(ctx context.Context, legPath string) error {
	return a.idle().Remove(ctx, legPath)
}
