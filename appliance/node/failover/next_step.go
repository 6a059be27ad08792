package failover

import "lunar/appliance/cluster/elections"

// stepFacts is the work that a Participant finds at the start of a step.
type stepFacts struct {
	own           *mountedTerm     // nil: no term of this node has the volume mounted
	won           *elections.Term  // not used yet; may be nil
	req           *handOverRequest // may be nil, or name a term that is over
	stopped       bool             // own must end at once
	guardReplaced bool             // a new guard process may lack the mount
}

// stepKind names what a Participant does in one step.
type stepKind string

const (
	stepCloseStopped stepKind = "close the stopped term"
	stepGuardAgain   stepKind = "guard the mount again"
	stepHandOver     stepKind = "hand over"
	stepTakeOver     stepKind = "take over"
	stepFollow       stepKind = "follow"
)

// chooseStep returns the most urgent step.
func chooseStep(f stepFacts) stepKind {
	switch {
	case f.stopped:
		return stepCloseStopped
	case f.own != nil && f.req == nil && f.guardReplaced:
		return stepGuardAgain
	case f.own != nil && f.req != nil && f.req.term == f.own.term:
		return stepHandOver
	case f.own == nil && f.won != nil:
		return stepTakeOver
	}
	return stepFollow
}

// requestWaits reports whether the hand-over is the step after the takeover.
func (f stepFacts) requestWaits() bool { return f.req != nil && f.req.term == f.won }

// unusedTerm returns the term to release because the mount of an earlier one is in its way, or nil.
func (f stepFacts) unusedTerm() *elections.Term {
	if f.own == nil {
		return nil
	}
	return f.won
}

// takeoverStage names a part of a takeover that has to succeed before the mount.
type takeoverStage string

const (
	stageFence   takeoverStage = "fence the predecessor"
	stageRecord  takeoverStage = "record the fencing" // from here on a successor fences this node
	stageClaim   takeoverStage = "claim the mount"
	stagePromote takeoverStage = "promote the copy of a mirror"
	stageRepair  takeoverStage = "repair if due"
)

// chooseStages returns, in their order, the stages between the election of node self and its mount.
func chooseStages(t *elections.Term, self string) []takeoverStage {
	if fencedPredecessor(t, self) == nil {
		return []takeoverStage{stageRecord, stageClaim, stagePromote, stageRepair}
	}
	return []takeoverStage{stageFence, stageRecord, stageClaim, stagePromote, stageRepair}
}

// fencedPredecessor returns the mount owner that the takeover of t fences, or nil. This node need
// not fence itself: its earlier mounts ended with their terms, or with the process that held the
// state directory.
func fencedPredecessor(t *elections.Term, self string) *elections.MountOwner {
	if t.Previous == nil || t.Previous.Node == self {
		return nil
	}
	return t.Previous
}

// chooseEnd returns the end of a term whose takeover or handover has failed. It abandons the term only if a mount
// may remain. Otherwise a volume that nobody can mount would make the nodes fence each other, which
// stops the I/O of all their volumes.
func chooseEnd(t *elections.Term, mountedBy uint64, cause error) *unrecordedEnd {
	if mountedBy != 0 {
		return &unrecordedEnd{term: t, cause: cause}
	}
	return &unrecordedEnd{term: t}
}

// followFacts is what a Participant knows of the coordinator when it has nothing else to do.
type followFacts struct {
	self    string
	mounted bool                   // by a term of this node
	seen    *elections.Coordinator // nil: vacant
}

// followKind names what becomes of the volume's data path.
type followKind string

const (
	followOwn    followKind = "stay with the local coordinator"
	followNobody followKind = "leave the coordinator"
	followLater  followKind = "await the coordinator" // a later election event triggers the next step
	followOther  followKind = "follow the remote coordinator"
)

func chooseFollow(f followFacts) followKind {
	switch {
	case f.mounted:
		return followOwn
	case f.seen == nil || f.seen.State == elections.StateClosing:
		return followNobody
	case f.seen.Node == f.self || !isMounted(f.seen.State):
		return followLater
	}
	return followOther
}
