package mirror

import (
	"slices"

	"lunar/appliance/cluster/records"
	"lunar/datapath/drbd"
)

// copyFacts is what a node knows of its copy. The record must have been read before the state.
type copyFacts struct {
	self   string
	record records.Mirror
	state  drbd.State
	// attachedAnew means that the disk has not been compared with the peer's disk since it was attached.
	attachedAnew bool
	// bypassed means that writes may have reached only the peer, and that the record does not say so yet.
	bypassed bool
	link     configuredLink
}

// configuredLink is what this process has last requested for DRBD's link, or zero. A connection that was already
// established keeps its old secret until an authentication fails.
type configuredLink struct {
	peer  string
	nonce string // records.Mirror.LinkNonce
}

// peer returns the node of the other copy, or "".
func (f *copyFacts) peer() string {
	if other := f.record.PeerOf(f.self); other != nil {
		return other.Node
	}
	return ""
}

// connected reports whether DRBD is connected to the copy that the record names.
func (f *copyFacts) connected() bool {
	return f.state.Connection.Established() && f.link.peer != "" && f.link.peer == f.peer()
}

// connecting reports whether DRBD is trying to connect as the record demands.
func (f *copyFacts) connecting() bool {
	return f.state.Connection != drbd.StandAlone && f.link.peer == f.peer() && f.link.nonce == f.record.LinkNonce
}

// inSync reports whether both copies are connected and equal.
func (f *copyFacts) inSync() bool {
	return f.connected() && isIdle(f.state.Connection) && f.state.Disk == drbd.UpToDate &&
		f.state.PeerDisk == drbd.UpToDate
}

// isIdle reports whether a connection is established and has no resync to do.
func isIdle(c drbd.Connection) bool {
	return c == drbd.Connected || c == drbd.VerifyS || c == drbd.VerifyT
}

// hasDisk reports whether DRBD has a disk in this state attached.
func hasDisk(d drbd.Disk) bool {
	return slices.Contains([]drbd.Disk{drbd.Inconsistent, drbd.Outdated, drbd.Consistent, drbd.UpToDate}, d)
}

// wasCompared reports whether DRBD has found this disk to be at least as new as the peer's disk. A connection alone does
// not show that: DRBD also calls a disk up to date that meets a peer without a disk.
func wasCompared(s drbd.State) bool {
	return s.Connection.Established() && s.Disk == drbd.UpToDate &&
		(s.PeerDisk == drbd.UpToDate || s.PeerDisk == drbd.Inconsistent)
}

// isComplete reports whether this copy certainly has every acknowledged write (rules 1 and 5).
func (f *copyFacts) isComplete() bool {
	if f.bypassed {
		return false
	}
	if f.record.IsOnlyCurrent(f.self) {
		return f.state.Disk == drbd.UpToDate || f.state.Disk == drbd.Consistent
	}
	return f.record.IsCurrent(f.self) && f.state.Disk == drbd.UpToDate && !f.attachedAnew
}

// mustCut reports whether a promotion has to disconnect first, because the peer may be primary (rule 3).
func (f *copyFacts) mustCut() bool { return !f.connected() || f.state.PeerRole != drbd.Secondary }

// observedCurrent returns the current copies as the primary sees them, or nil if it sees no reason for a change.
func (f *copyFacts) observedCurrent() []string {
	switch own, other := f.state.Disk == drbd.UpToDate, f.state.PeerDisk == drbd.UpToDate; {
	case f.inSync():
		return slices.Sorted(slices.Values([]string{f.self, f.peer()}))
	case own && !other && f.record.IsCurrent(f.self):
		return []string{f.self}
	case !own && other && f.connected() && f.record.IsCurrent(f.peer()):
		return []string{f.peer()} // the primary's disk has failed, and writes reach only the peer
	}
	return nil
}

// dependsOnStalePeer reports whether a primary without a disk could serve from a copy that is not current. DRBD calls
// such a copy up to date if the primary's disk fails between the handshake and the start of the resync.
func (f *copyFacts) dependsOnStalePeer() bool {
	return f.state.Role == drbd.Primary && !hasDisk(f.state.Disk) && !f.record.IsCurrent(f.peer())
}

// wroteOnlyToStalePeer reports whether the disk of the only current copy has failed while DRBD takes the other copy for
// up to date, as just after a resync. Acknowledged writes may then have reached only that copy, so the failed disk must
// not serve by itself when it returns. Neither may the other copy, since the resync may not even have begun.
func (f *copyFacts) wroteOnlyToStalePeer() bool {
	return f.dependsOnStalePeer() && f.connected() && f.state.PeerDisk == drbd.UpToDate && f.record.IsOnlyCurrent(f.self)
}

// action names what a node does next for its copy.
type action string

const (
	actionNone       action = ""
	actionRecord     action = "record the current copies"
	actionRecordBoth action = "record that the copies have met"
	actionConnect    action = "connect"
	actionYield      action = "connect and discard this copy's changes"
	actionDisconnect action = "disconnect from a copy that must not be used"
	actionForget     action = "disconnect and record that the current copy is unknown"
)

// chooseAction returns the most urgent action.
func chooseAction(f *copyFacts) action {
	primary := f.state.Role == drbd.Primary
	alone := f.state.Connection == drbd.StandAlone
	switch seen := f.observedCurrent(); {
	case f.bypassed || f.wroteOnlyToStalePeer():
		return actionForget
	case !f.state.Configured || f.record.Copy(f.self) == nil:
		return actionNone
	case primary && seen != nil && !slices.Equal(seen, f.record.Current):
		return actionRecord
	case len(f.record.Current) == 0 && f.inSync() && !primary && f.state.PeerRole == drbd.Secondary:
		return actionRecordBoth
	case !alone && (f.peer() == "" || f.dependsOnStalePeer()):
		return actionDisconnect
	case f.peer() == "" || !hasDisk(f.state.Disk) || f.connected() || f.connecting():
		return actionNone
	case f.state.IsFrozenPrimary(): // rule 10
		return actionNone
	case !f.record.IsStale(f.self) || f.state.Connection.Established():
		return actionConnect
	case primary: // its term is over, and it has to be demoted first
		return actionNone
	}
	return actionYield
}
