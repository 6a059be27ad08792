package api

import "errors"

// ErrorReason tells errors with the same Code apart. Unlike a message, it never changes.
type ErrorReason string

// The reasons.
const (
	NeedsForce      ErrorReason = "needs-force"       // the option force overrides the refusal
	NeedsTakeOver   ErrorReason = "needs-take-over"   // the disk or folder has another owner; takeOver overrides that
	NeedsAcceptLoss ErrorReason = "needs-accept-loss" // a mirror's copy may lack writes; acceptLoss overrides that
	NeedsShare      ErrorReason = "needs-share"       // unrelated hosts have the disk; share overrides that
	NeedsReuse      ErrorReason = "needs-reuse"       // the LUN number is retired; reuse overrides that
	NeedsIdentity   ErrorReason = "needs-identity"    // a failover must choose between old and new disk identities
	NeedsRoot       ErrorReason = "needs-root"        // only root on a node may do it

	AlreadyVolume  ErrorReason = "already-volume"  // the device holds the volume that the subject names
	NoReserve      ErrorReason = "no-reserve"      // no space for a snapshot of the thick image at the subject's path
	ReplicaUnknown ErrorReason = "replica-unknown" // the other site does not have the replica with this site
	NotInstalled   ErrorReason = "not-installed"   // the node lacks the program for a backup destination
	WrongChecksum  ErrorReason = "wrong-checksum"  // an imported file differs from its manifest
	MemoryBusy     ErrorReason = "memory-busy"     // other jobs and uploads have kept the node's memory
	UnusableBase   ErrorReason = "unusable-base"   // an image cannot be compared with the earlier snapshot
)

// WithReason sets the reason and returns e.
func (e *Error) WithReason(reason ErrorReason) *Error {
	e.Reason = reason
	return e
}

// WithForceHint is WithHint for a refusal that the option force overrides.
func (e *Error) WithForceHint(format string, args ...any) *Error {
	return e.WithHint(format, args...).WithReason(NeedsForce)
}

// ReasonOf returns the reason of an error, or "".
func ReasonOf(err error) ErrorReason {
	if e, ok := errors.AsType[*Error](err); ok {
		return e.Reason
	}
	return ""
}
