package failover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster"
	"lunar/appliance/internal/words"
	"lunar/appliance/node/events"
	"lunar/appliance/node/lease"
	"lunar/appliance/node/peers"
	"lunar/appliance/node/volumes"
	"lunar/datapath/coordinator"
	"lunar/datapath/readcache"
	"lunar/datapath/uring"
	"lunar/datapath/volume"
	"lunar/datapath/wire"
	"lunar/datapath/wire/mux"
	"lunar/internal/clock"
)

// Exports passes changes of the cluster on to initiators.
type Exports interface {
	RenewReservations(ctx context.Context) error
	UpdateAccessStates()
	UpdatePeerPortals()
}

// Deps holds the arguments of NewManager.
type Deps struct {
	Node           string // this node's name
	Log            *slog.Logger
	DB             *cluster.DB
	Engine         *uring.Engine
	ReadCache      *readcache.Store // may be nil
	Counters       *events.Counters
	SharesKernel   bool          // several nodes run on one machine
	RebalanceAfter time.Duration // 0 turns rebalancing off
	BootGrace      time.Duration // how long a fence agent spares an absent node after a long outage
	Events         *events.Recorder
	Membership     *lease.Manager
	Volumes        *volumes.Table
	Holds          *volumes.Holds
	Attacher       *volumes.Attacher
	Exports        Exports
}

// Manager brings volumes online and offline, and runs a Participant for each that is online.
type Manager struct {
	Work BackgroundWork

	deps       Deps
	redirector *mux.Client

	links    wire.Pool // to the coordinators on other nodes
	ownHolds ownHolds
	ends     *endQueue
	awaited  awaitedNodes
	followed followedVolumes
	resumeMu sync.Mutex // orders the resume of a volume before a later StopIO
	viewMu   sync.Mutex // keeps a new Participant from observing an old view after a newer view

	mu           sync.RWMutex // guards participants; no other lock is taken under it
	participants map[*volumes.Volume]*Participant

	readsEnded sync.Map // by node, the last fence.Node for which awaitReadsEnd has waited
}

// NewManager returns a Manager. It starts no goroutine.
func NewManager(d Deps) *Manager {
	return &Manager{
		deps: d, redirector: mux.NewClient(d.Engine),
		ends:         newEndQueue(),
		followed:     followedVolumes{wake: make(chan struct{}, 1)},
		participants: map[*volumes.Volume]*Participant{},
	}
}

// Participant returns this node's part in a volume's coordination, or nil while it is offline.
func (mgr *Manager) Participant(v *volumes.Volume) *Participant {
	mgr.mu.RLock()
	defer mgr.mu.RUnlock()
	return mgr.participants[v]
}

// PartsUntil returns the parts of v's local coordinator, and a context that ends as soon as its term begins
// to end. A handover waits for the coordinator's calls, so one that sleeps must end with that context.
// Both are nil if there is no local coordinator.
func (mgr *Manager) PartsUntil(v *volumes.Volume) (*coordinator.Parts, context.Context) {
	pt := mgr.Participant(v)
	if pt == nil {
		return nil, nil
	}
	pt.mu.Lock()
	defer pt.mu.Unlock()
	if !pt.own.isServing() {
		return nil, nil
	}
	return pt.own.coord.Parts(), pt.own.ctx
}

// setParticipant is called before a volume is attached, and with nil after it is detached.
func (mgr *Manager) setParticipant(v *volumes.Volume, pt *Participant) {
	mgr.mu.Lock()
	defer mgr.mu.Unlock()
	if pt == nil {
		delete(mgr.participants, v)
		return
	}
	mgr.participants[v] = pt
}

// participantByID returns nil while the volume is unknown or offline on this node.
func (mgr *Manager) participantByID(volumeID string) *Participant {
	v := mgr.deps.Volumes.ByID(volumeID)
	if v == nil {
		return nil
	}
	return mgr.Participant(v)
}

// BringOnline attaches the volume's LUN and starts its Participant. A failure becomes the volume's
// offline reason. The caller holds the change lock.
func (mgr *Manager) BringOnline(ctx context.Context, v *volumes.Volume) error {
	if mgr.Participant(v) != nil {
		return nil // a second attachment would hide the first one's mount and I/O from fencing
	}
	defer mgr.publishDetached()
	if err := mgr.deps.Membership.CheckReady(); err != nil {
		v.SetAttachError(err)
		return err
	}
	record := v.Record()
	if record.Ejecting {
		v.SetAttachment(nil, "it is being ejected or replaced; if that was interrupted, repeat the command")
		return api.Errorf(api.Unavailable, "volume %s is being ejected", record.Name)
	}
	if record.OfflineOn(mgr.deps.Node) {
		v.SetAttachment(nil, volumes.ReasonTakenOffline(record.Name))
		return api.Errorf(api.Unavailable, "volume %s: %s", record.Name, volumes.ReasonTakenOffline(record.Name))
	}
	att, err := mgr.deps.Attacher.Attach(ctx, record)
	if err != nil {
		v.SetAttachError(err)
		return err
	}
	pt := mgr.newParticipant(v)
	mgr.setParticipant(v, pt)
	mgr.deps.Attacher.WatchDevice(ctx, v, att, mgr.watchHooks(v))
	v.SetAttachment(att, "")
	err = att.Redirect(ctx, record.RedirectedOn(mgr.deps.Node)) // v stays attached even if this fails
	pt.start()                                                  //nolint:contextcheck // it lives until the volume goes offline
	mgr.viewMu.Lock()
	if seen, ok := mgr.deps.Membership.Current().View().Assignments[v.ID]; ok {
		pt.observe(seen)
	}
	mgr.viewMu.Unlock()
	pt.ApplyHolds(mgr.deps.Holds.Of(v.ID)) // those that arrived before SetAttachment had no effect
	mgr.PublishPath(v, att)
	return err
}

// TakeOffline hands the volume over if this node coordinates it, waits for the calls that use it,
// and closes its device. It fails while any of its images is open.
func (mgr *Manager) TakeOffline(ctx context.Context, v *volumes.Volume, reason string) error {
	return mgr.takeOffline(ctx, v, reason, false)
}

// TakeOfflineForEject is TakeOffline for a volume whose log no successor would replay. It also fails while an extent map
// is being read.
func (mgr *Manager) TakeOfflineForEject(ctx context.Context, v *volumes.Volume) error {
	return mgr.takeOffline(ctx, v, volumes.ReasonEjected, true)
}

func (mgr *Manager) takeOffline(ctx context.Context, v *volumes.Volume, reason string, cleanLog bool) error {
	att, release := v.Borrow()
	if att == nil {
		return nil
	}
	release()
	defer mgr.publishDetached()
	defer mgr.Work.leave(ctx, v.ID)()
	if images := att.IO.Status().Images; images > 0 {
		return fmt.Errorf("volume %s: %w: it has %s open", v.Name(), volume.ErrInUse, words.Count(images, "image"))
	}
	pt := mgr.Participant(v)
	// First: a node without a path is asked to hand over at once.
	if err := pt.awaitMapReads(ctx, cleanLog); err != nil {
		return err
	}
	pt.leaving.Store(true)
	mgr.deps.Membership.ForgetPath(v.ID)
	err := pt.HandOverAndWait(ctx, reason)
	pt.Stop()
	if pt.own != nil { // ctx ended before the hand-over began; the mount must not outlive pt
		err = pt.handOver(context.WithoutCancel(ctx), pt.own, &handOverRequest{term: pt.own.term, reason: reason})
	}
	if pt.unrecorded != nil {
		mgr.ends.add(pt.unrecorded)
		pt.unrecorded = nil
	}
	err = errors.Join(err, v.Detach(ctx, reason, func() {
		mgr.setParticipant(v, nil)
		mgr.deps.Membership.ForgetPath(v.ID) // again: a borrower may have reported the path since
	}))
	if mgr.Participant(v) != nil { // an image was opened in between, so the volume stays
		pt.start() //nolint:contextcheck // it lives until the volume goes offline
	}
	return err
}

// Coordinates reports whether this node has the volume's file system mounted.
func (mgr *Manager) Coordinates(v *volumes.Volume) bool {
	pt := mgr.Participant(v)
	return pt != nil && pt.Coordinator(0) != nil
}

// CoordinatorName returns the last observed coordinator of v, or "".
func (mgr *Manager) CoordinatorName(v *volumes.Volume) string {
	pt := mgr.Participant(v)
	if pt == nil {
		return ""
	}
	pt.mu.Lock()
	defer pt.mu.Unlock()
	if pt.seen.Coordinator == nil {
		return ""
	}
	return pt.seen.Coordinator.Node
}

// Locator returns the peers.Locator of v, by which a call reaches its coordinator. No coordinator is expected while the
// volume is paused for a repair, after this node has failed to take it over, or if it is offline and has none.
func (mgr *Manager) Locator(v *volumes.Volume) peers.Locator {
	return func() (node string, expected bool) {
		switch pt, m := mgr.Participant(v), mgr.deps.Membership.Current(); {
		case mgr.Coordinates(v):
			node, expected = mgr.deps.Node, true
		case pt != nil:
			node, expected = mgr.CoordinatorName(v), pt.TakeoverError() == nil
		case m != nil: // the volume may be online on other nodes
			if c := m.View().Assignments[v.ID].Coordinator; c != nil {
				node, expected = c.Node, true
			}
		}
		for _, h := range mgr.deps.Holds.Of(v.ID) {
			if h.Redirect && h.Reason == volume.Maintenance.String() {
				return node, false
			}
		}
		return node, expected
	}
}

// StepError returns why this node's last step for v failed, such as following its coordinator, or nil.
func (mgr *Manager) StepError(v *volumes.Volume) error {
	pt := mgr.Participant(v)
	if pt == nil {
		return nil
	}
	pt.mu.Lock()
	defer pt.mu.Unlock()
	return pt.stepErr
}

// AwaitCoordinator waits until the volume follows a local or remote coordinator. It fails if this
// node's takeover does, if no node reaches the disk, if a fencing is slow, or after volumes.CoordinatorLimit.
func (mgr *Manager) AwaitCoordinator(ctx context.Context, v *volumes.Volume) error {
	ctx, cancel := context.WithTimeout(ctx, volumes.CoordinatorLimit)
	defer cancel()
	for range clock.NowAndTicks(ctx, 5*time.Millisecond) {
		att, release := v.Borrow()
		if att == nil {
			return api.Errorf(api.Unavailable, "volume %s: %s", v.Name(), v.OfflineReason())
		}
		s, pt := att.IO.Status(), mgr.Participant(v)
		unreachable := cmp.Or(att.CheckReachable(), v.CheckFirstTerm(att))
		release()
		if pt == nil { // it is going offline
			return api.Errorf(api.Unavailable, "volume %s is offline", v.Name())
		}
		if err := cmp.Or(unreachable, pt.TakeoverError()); err != nil || s.Epoch > 0 && !s.Orphan {
			return err
		}
	}
	return mgr.explainNoCoordinator(v, ctx.Err())
}

// AwaitCoordinators waits for the coordinators of all online volumes in parallel. It logs a volume
// that gets none, whose LUNs are opened later.
func (mgr *Manager) AwaitCoordinators(ctx context.Context) {
	var all sync.WaitGroup
	for _, v := range mgr.deps.Volumes.All() {
		if mgr.Participant(v) == nil {
			continue
		}
		all.Go(func() {
			if err := mgr.AwaitCoordinator(ctx, v); err != nil {
				mgr.deps.Log.Error("a volume is not available", "error", err)
			}
		})
	}
	all.Wait()
}

// explainNoCoordinator returns an error that says why the volume follows no coordinator.
func (mgr *Manager) explainNoCoordinator(v *volumes.Volume, err error) error {
	pt := mgr.Participant(v)
	if pt == nil {
		return errors.New(v.OfflineReason())
	}
	pt.mu.Lock()
	defer pt.mu.Unlock()
	switch {
	case pt.stepErr != nil:
		return fmt.Errorf("volume %s has no coordinator: %w", pt.v.Name(), pt.stepErr)
	case pt.seen.Coordinator != nil:
		return fmt.Errorf("volume %s: its coordinator %s has not finished the takeover (last step: %s): %w",
			pt.v.Name(), pt.seen.Coordinator.Node, pt.seen.Coordinator.State, err)
	}
	return fmt.Errorf("volume %s: no node was elected its coordinator: %w", pt.v.Name(), err)
}

// LocalParts returns nil unless this node coordinates v, which may be nil.
func (mgr *Manager) LocalParts(v *volumes.Volume) *coordinator.Parts {
	return mgr.LocalCoordinator(v).Parts()
}

// LocalCoordinator returns nil unless this node coordinates v, which may be nil. Services use LocalParts.
func (mgr *Manager) LocalCoordinator(v *volumes.Volume) *coordinator.Coordinator {
	if v == nil {
		return nil
	}
	if pt := mgr.Participant(v); pt != nil {
		return pt.Coordinator(0)
	}
	return nil
}
