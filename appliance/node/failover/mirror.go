package failover

import (
	"context"
	"fmt"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/node/lease"
	"lunar/appliance/node/volumes"
)

// CheckCanCoordinate refuses a volume that only other nodes can coordinate, because this node has no current copy.
func (mgr *Manager) CheckCanCoordinate(ctx context.Context, v *volumes.Volume) error {
	if v.Record().Abilities().AnyCoordinator || mgr.deps.Membership.LastView(ctx).Eligible(mgr.deps.Node, v.ID) {
		return nil
	}
	return api.Errorf(api.Refused, "node %s has no current copy of volume %s", mgr.deps.Node, v.Name()).
		WithHint("run the command on a node with a current copy; `lunarctl volume show %s` lists the copies", v.Name())
}

// RestartTerm hands a volume that this node coordinates over to this node, and waits until a new term serves it.
func (mgr *Manager) RestartTerm(ctx context.Context, v *volumes.Volume, reason string) error {
	e, err := mgr.deps.Membership.Elections(ctx)
	if err != nil {
		return err
	}
	pt := mgr.Participant(v)
	epoch := pt.requestRestart(reason)
	if epoch == 0 {
		return api.Errorf(api.Busy, "node %s does not coordinate volume %s any more", mgr.deps.Node, v.Name()).
			WithHint("run the command again")
	}
	defer pt.withdrawRestart()
	limited, cancel := context.WithTimeout(ctx, restartLimit)
	defer cancel()
	if _, err = e.Await(limited, v.ID, epoch); err != nil && limited.Err() != nil && ctx.Err() == nil {
		return api.Errorf(api.Unavailable, "volume %s has not got a new coordinator", v.Name()).
			WithHint("`lunarctl log --volume %s` shows the cause", v.Name())
	}
	return err
}

// restartLimit allows for a handover that first waits for extent maps.
const restartLimit = 5 * time.Minute

// requestRestart returns the epoch of the term that is to end, or 0 if none serves. It accepts a nil receiver.
func (pt *Participant) requestRestart(reason string) (epoch uint64) {
	if pt == nil {
		return 0
	}
	pt.mu.Lock()
	defer pt.mu.Unlock()
	if !pt.own.isServing() {
		return 0
	}
	pt.restart = &handOverRequest{pt.own.term, pt.mgr.deps.Node, reason}
	if pt.handOverDue == nil {
		pt.handOverDue = pt.restart
	}
	pt.kick()
	return pt.own.term.Epoch
}

func (pt *Participant) withdrawRestart() {
	pt.mu.Lock()
	defer pt.mu.Unlock()
	pt.restart = nil
	pt.callOffIfVoid()
}

// demoteAndEnd demotes this node's copy of a mirror before a term is released. If that fails, the node can still read
// its disk directly, so the term is abandoned instead and the successor fences this node. att may be nil.
func (pt *Participant) demoteAndEnd(ctx context.Context, att *volumes.Attachment, end *unrecordedEnd) *unrecordedEnd {
	if att == nil || att.Mirror == nil || end.cause != nil {
		return end
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lease.HandOverLimit)
	defer cancel()
	if err := att.Mirror.Demote(ctx); err != nil {
		pt.log.Error("cannot demote this node's copy of the mirror", "error", err)
		return &unrecordedEnd{term: end.term, cause: fmt.Errorf("its copy of the mirror was not demoted: %w", err)}
	}
	return end
}

// endMountedTerm records the end of a term that has had the volume mounted.
func (pt *Participant) endMountedTerm(ctx context.Context, end *unrecordedEnd) error {
	att, release := pt.v.Borrow()
	pt.unrecorded = pt.demoteAndEnd(ctx, att, end)
	release()
	return pt.recordEnd(ctx)
}
