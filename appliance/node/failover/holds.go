package failover

import (
	"context"
	"fmt"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/lease"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/datapath/volume"
	"lunar/internal/clock"
)

// ownHolds is the set of holds that this node's operations own or are about to take.
type ownHolds struct {
	mu  sync.Mutex // guards all
	all map[string]bool
}

// begin adds key, and reports false if it was in the set already.
func (o *ownHolds) begin(key string) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.all[key] {
		return false
	}
	if o.all == nil {
		o.all = map[string]bool{}
	}
	o.all[key] = true
	return true
}

func (o *ownHolds) end(key string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.all, key)
}

func (o *ownHolds) has(key string) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.all[key]
}

// Hold marks a volume as in use by a backup or a repair on this node. The caller must call End.
type Hold struct {
	*elections.HoldHandle
	mgr *Manager
	v   *volumes.Volume
	key string
}

// Hold records a hold on v for the operation described by what. If redirect is set, all nodes send
// their I/O through the coordinator while it lasts. It returns a Busy error if v is already held
// for the same reason.
func (mgr *Manager) Hold(ctx context.Context, v *volumes.Volume, reason volume.Reason, redirect bool, what string) (*Hold, error) {
	return mgr.HoldWith(ctx, v, reason.String(), elections.VolumeHold{Redirect: redirect, Operation: what})
}

// HoldWith is like Hold, but takes the whole record. A suffix after a dot distinguishes several
// holds for one reason.
func (mgr *Manager) HoldWith(ctx context.Context, v *volumes.Volume, reason string, record elections.VolumeHold) (*Hold, error) {
	e, err := mgr.deps.Membership.Elections(ctx)
	if err != nil {
		return nil, err
	}
	h := &Hold{mgr: mgr, v: v, key: v.ID + "/" + reason}
	if !mgr.ownHolds.begin(h.key) {
		return nil, api.Errorf(api.Busy, "volume %s is already held for %s by this node", v.Name(), reason).
			WithHint("wait for it to finish; lunarctl log --volume %s shows details", v.Name())
	}
	record.Reason = reason
	h.HoldHandle, err = e.Hold(ctx, v.ID, record)
	if err != nil {
		mgr.ownHolds.end(h.key)
		return nil, operation.APIError(err)
	}
	return h, nil
}

// End releases the hold, even if ctx has ended. If the database is unavailable, applyHolds releases
// it later.
func (h *Hold) End(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), operation.RecordTimeout)
	defer cancel()
	h.mgr.ownHolds.end(h.key)
	if err := h.Release(ctx); err != nil {
		h.mgr.deps.Log.Warn("cannot release a volume's hold yet",
			"volume", h.v.Name(), "reason", h.Reason, "error", err)
	}
}

// HoldPoll is the polling interval while waiting for a hold, or its end, to take effect.
const HoldPoll = 2 * time.Millisecond

// AwaitRedirected waits until no node can do direct I/O, which then stays so until the hold ends.
// This node must be the coordinator.
func (h *Hold) AwaitRedirected(ctx context.Context) error {
	tick := time.NewTicker(HoldPoll)
	defer tick.Stop()
	for {
		pt := h.mgr.Participant(h.v)
		if pt == nil || pt.Coordinator(0) == nil {
			return api.Errorf(api.Unavailable, "this node does not coordinate volume %s any more", h.v.Name())
		}
		if pt.layoutsWithheld() {
			return nil
		}
		select {
		case <-tick.C:
		case <-h.Lost():
			return elections.ErrSessionLost
		case <-ctx.Done():
			return fmt.Errorf("volume %s is not redirected on all nodes: %w", h.v.Name(), ctx.Err())
		}
	}
}

// applyHolds applies the holds in v to all volumes, and releases this node's holds that no
// operation owns any more. It does not block.
func (mgr *Manager) applyHolds(m *lease.Membership, v *elections.View) {
	for _, volume := range mgr.deps.Volumes.All() {
		if pt := mgr.Participant(volume); pt != nil {
			pt.ApplyHolds(v.Holds[volume.ID])
		}
	}
	for id, holds := range v.Holds {
		for reason, h := range holds {
			if h.Node != mgr.deps.Node || m.Session == nil || h.Incarnation != m.Session.Incarnation() || mgr.ownHolds.has(id+"/"+reason) {
				continue
			}
			m.Go(func() {
				ctx, cancel := context.WithTimeout(context.Background(), operation.RecordTimeout)
				defer cancel()
				if err := m.Elections.EndHold(ctx, id, h); err != nil {
					mgr.deps.Log.Warn("cannot release an orphaned hold on a volume",
						"volume", id, "reason", reason, "error", err)
				}
			})
		}
	}
}

// ApplyHolds redirects the volume's I/O as holds require. It does not block:
// the coordinator recalls layouts in the background.
func (pt *Participant) ApplyHolds(holds map[string]elections.VolumeHold) {
	reason := volumes.RedirectReason(holds)
	if att, release := pt.v.TryBorrow(); att != nil {
		att.IO.SetReasons(volume.Maintenance|volume.Backup, reason)
		release()
	}
	pt.mu.Lock()
	defer pt.mu.Unlock()
	own := pt.own
	if !own.isServing() || own.tasksStopped {
		return
	}
	own.wantWithheld = reason != 0
	if (own.grantsUnknown || own.wantWithheld != own.withheld) && !own.regranting {
		own.regranting = true
		own.tasks.Go(func() { pt.regrant(own) })
	}
}

// regrantRetry is the delay after a failure to recall or grant the layouts.
const regrantRetry = 100 * time.Millisecond

// regrant recalls or grants all layouts until their state matches own.wantWithheld, or the term
// ends.
func (pt *Participant) regrant(own *mountedTerm) {
	for {
		pt.mu.Lock()
		want := own.wantWithheld
		if !own.grantsUnknown && want == own.withheld || own.ctx.Err() != nil {
			own.regranting = false
			pt.mu.Unlock()
			return
		}
		own.grantsUnknown = true
		pt.mu.Unlock()
		do := own.coord.Grant
		if want {
			do = own.coord.Withhold
		}
		began := time.Now()
		err := do(own.ctx)
		pt.mu.Lock()
		own.withheld, own.grantsUnknown = want, err != nil
		pt.mu.Unlock()
		pt.logRegrant(own, want, time.Since(began), err)
		if err != nil && own.ctx.Err() == nil {
			pt.log.Warn("cannot withhold or regrant layouts; retrying", "withhold", want, "error", err)
			_ = clock.Sleep(own.ctx, regrantRetry)
		}
	}
}

// layoutsWithheld reports whether this node is the coordinator and has recalled all layouts for a
// hold.
func (pt *Participant) layoutsWithheld() bool {
	pt.mu.Lock()
	defer pt.mu.Unlock()
	return pt.own != nil && pt.own.wantWithheld && pt.own.withheld && !pt.own.grantsUnknown
}

// logRegrant records the outcome of a recall or grant of all layouts as an event.
func (pt *Participant) logRegrant(own *mountedTerm, withheld bool, took time.Duration, err error) {
	switch took = took.Round(time.Microsecond); {
	case own.ctx.Err() != nil:
	case err != nil:
		pt.mgr.deps.Events.RecordAsync(own.ctx, records.Event{
			Kind: "volume.recall", Severity: records.SeverityError, Volume: pt.v.Name(), Epoch: own.term.Epoch,
			Text: fmt.Sprintf("the layouts of volume %s could not be recalled or granted after %v: %v",
				pt.v.Name(), took, err),
		})
	case withheld:
		pt.recordEvent(own.ctx, "volume.recall", own.term.Epoch,
			fmt.Sprintf("the layouts of volume %s were recalled from all nodes within %v: their I/O goes through node %s",
				pt.v.Name(), took, pt.mgr.deps.Node))
	default:
		pt.recordEvent(own.ctx, "volume.grant", own.term.Epoch,
			fmt.Sprintf("the layouts of volume %s were granted to all nodes again within %v", pt.v.Name(), took))
	}
}
