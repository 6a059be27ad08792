package mirror

import (
	"slices"

	"lunar/appliance/cluster/records"
	"lunar/datapath/drbd"
)

// This file has all that the invariants excuse, apart from the loss that `volume mirror use` accepts. The simulation
// has no clock, so it meets these cases far more often than a cluster does.
//
// A host can read stale blocks, until the keeper's next step, if the primary's disk fails between a handshake and the
// start of the resync (dependsOnStalePeer).
//
// The volume needs an operator, although the faults have ended, in these cases (operate):
//   - The current copies are unknown (rule 8), and the copies have diverged or there is only one.
//   - Both copies are current but have diverged, because the primary's disk has failed and its peer has restarted.
//   - `volume mirror use` was interrupted, and has left the copy Outdated.
//   - The primary rejects a stale copy that outranks it. That copy has to be replaced.
//   - The operator has removed the source of a resync towards the only current copy. If the resync had begun, no usable
//     copy is left (hasLostItsSource).

// window names a case in which acknowledged writes can be lost. It excuses only the writes concerned.
type window string

// Every disk that had the write has failed, or has lost its cache.
const (
	// A write was only in the cache of the secondary, whose primary has no disk or no current copy.
	lostWithCache window = "lostWithCache"
	// The primary's disk fails under a write that no usable peer has confirmed. DRBD reports success.
	failedInFlight window = "failedInFlight"
	// The secondary misses a write, and the primary's disk fails before the secondary has been removed from the record.
	failedAfterPeer window = "failedAfterPeer"
)

// A working disk still has the write.
const (
	// The disk of the only current copy fails while the peer is in sync but not recorded, so writes reach only the peer.
	// The link fails as well before the next step, or lunard ends before protocol.forget has written the record. The
	// failed disk returns, and serves before it has met the peer.
	failedWhileOnlyCurrent window = "failedWhileOnlyCurrent"
	// The primary's disk fails, and the secondary's link or disk fails before the news arrives. The secondary starts no
	// generation, so DRBD prefers the failed disk when that returns.
	failedUnannounced window = "failedUnannounced"
	// The secondary loses its cache, and DRBD connects it again without a resync: the primary was demoted before it
	// noticed, or has no disk, or only one end has completed a handshake. Power-loss protection prevents this.
	lostCacheUnnoticed window = "lostCacheUnnoticed"
	// A primary that has not yet removed its restarted peer from the record goes on alone without asking, because it has
	// missed the end of the resync. The link fails at that instant, so the peer believes until its timeout that it is
	// connected and equal.
	comparedTooEarly window = "comparedTooEarly"
	// Two different copies have the same generation, because the source has missed the end of a resync or a resync has
	// not begun. Then the stale copy starts a generation. DRBD sees no split brain, and overwrites the current copy as
	// soon as that is a secondary.
	outranked window = "outranked"
	// The operator removes a copy before the failure of the other copy, or the end of its coordinator, is known.
	removedUnnoticed window = "removedUnnoticed"
)

var windows = [...]window{
	lostWithCache, failedInFlight, failedAfterPeer, failedWhileOnlyCurrent, failedUnannounced, lostCacheUnnoticed,
	comparedTooEarly, outranked, removedUnnoticed,
}

func (w *simWorld) excuse(why window, writes writeSet) {
	if writes != 0 {
		w.excused[slices.Index(windows[:], why)] |= writes
	}
}

// excuseWrite is called for each write that is acknowledged.
func (w *simWorld) excuseWrite(k *simKernel, r request) {
	m := &w.db.record
	if k.disk == nil && (!r.mirrored || k.PeerDisk == drbd.Inconsistent) {
		w.excuse(failedInFlight, r.write)
	}
	if m.Copy(k.node.name) == nil {
		w.excuse(removedUnnoticed, r.write)
	}
	if k.PeerDisk == drbd.Inconsistent && !k.isConnected() && k.target.copied && m.IsCurrent(k.target.node.name) {
		w.excuse(comparedTooEarly, r.write)
	}
	if r.stored {
		return
	}
	if m.Copy(k.target.node.name) == nil { // only the removed copy has the write
		w.excuse(removedUnnoticed, r.write)
	}
	if w.db.mayBecomeOnlyCurrent(k.node.name) {
		w.excuse(failedWhileOnlyCurrent, r.write)
		w.sinceRecord |= r.write
	}
	switch peer := k.target; {
	case peer.node.heardOfFailure == k.link:
	case peer.link == k.link:
		peer.node.unannounced |= r.write
	default:
		w.excuse(failedUnannounced, r.write)
	}
}

// noteUnknownCopies is called before the database records that a primary's failed disk may lack writes. That ends the
// window, unless the request has outlived the process that knew of the failure.
func (w *simWorld) noteUnknownCopies(issuer *simDaemon) {
	w.tally["unknown copies after a disk failure"]++
	if issuer.node.daemon == issuer {
		w.excused[slices.Index(windows[:], failedWhileOnlyCurrent)] &^= w.sinceRecord
	}
}

func (w *simWorld) noteLostLink(k *simKernel) {
	w.excuse(failedUnannounced, k.node.unannounced)
	k.node.unannounced = 0
}

func (w *simWorld) noteLostCache(lost writeSet) {
	for _, c := range w.db.record.Copies {
		if d := w.diskOf(c.Node); !d.failed && !w.db.mayBecomeStale(c.Node) {
			lost &^= d.data
		}
	}
	w.excuse(lostWithCache, lost)
}

func (w *simWorld) noteDisklessPrimaries() {
	for _, n := range w.nodes {
		k := &n.kernel
		if k.isPrimary() && k.disk == nil && k.PeerDisk == drbd.UpToDate && w.db.record.IsCurrent(k.target.node.name) {
			w.excuse(failedAfterPeer, w.owed&k.peerLacked)
		}
	}
}

// noteHandshake is called before a handshake changes the state.
func (w *simWorld) noteHandshake(k *simKernel, next drbd.Connection) {
	if k.Disk == drbd.Consistent && next == drbd.Connected {
		w.excuse(lostCacheUnnoticed, k.disk.lost)
	}
}

func (w *simWorld) noteAbortedHandshake(k *simKernel) {
	w.tally["handshakes with a restarted peer"]++
	if peer := k.target; peer.disk != nil && w.db.record.IsCurrent(peer.node.name) {
		w.excuse(lostCacheUnnoticed, peer.disk.lost)
	}
}

// noteGeneration is called before a node starts a generation because its peer has no disk.
func (w *simWorld) noteGeneration(k *simKernel) {
	if k.PeerRole != drbd.Primary || !w.db.record.IsStale(k.node.name) {
		return
	}
	if other := w.diskOf(k.target.node.name); other != nil && other.current == k.disk.current {
		w.excuse(outranked, other.data&^k.disk.data)
	}
}

// noteOlderCopy is called when DRBD chooses a node as the target of a resync.
func (w *simWorld) noteOlderCopy(k *simKernel) {
	own, other := k.disk, k.target.disk
	if other == nil || k.Disk == drbd.Inconsistent || own.bitmap == 0 ||
		other.bitmap != own.current && !slices.Contains(other.history, own.current) {
		return
	}
	w.excuse(outranked, own.data&^other.data)
	if k.isPrimary() {
		w.outranking = other
	}
}

func (w *simWorld) noteRemoval(n *simNode, kept string) {
	w.keptAlone = w.diskOf(kept)
	if w.db.record.IsCurrent(n.name) && w.node(kept).kernel.Disk != drbd.UpToDate {
		w.excuse(removedUnnoticed, w.owed&^w.keptAlone.data)
	}
}

// hasLostItsSource reports whether the operator has removed the source of a resync, so that no usable copy is left.
func (w *simWorld) hasLostItsSource() bool {
	usable := func(c records.MirrorCopy) bool { return w.diskOf(c.Node).flags.consistent }
	return w.keptAlone != nil && !w.keptAlone.flags.consistent && !slices.ContainsFunc(w.db.record.Copies, usable)
}

func hasEverFailed(d *simDisk) bool { return d.everFailed }

// operate does the work of an operator, in the cases that are listed at the top of this file.
func (w *simWorld) operate() {
	m := &w.db.record
	for _, n := range w.nodes {
		if d := w.diskOf(n.name); d != nil && d == w.outranking && w.removeCopy(n) {
			w.tally["operator: replaces an outranking copy"]++
		}
	}
	n := w.node(m.Copies[w.random.IntN(len(m.Copies))].Node)
	reason := ""
	switch outdated := m.IsOnlyCurrent(n.name) && n.kernel.Disk == drbd.Outdated; {
	case len(m.Current) == 0 && (w.splitBrain || len(m.Copies) == 1):
		reason = "when none is known to be current" // rule 8 leaves the choice to a person
	case len(m.Current) == 2 && w.splitBrain && slices.ContainsFunc(w.disks, hasEverFailed):
		reason = "after a split brain of two current copies"
	case outdated && n == w.unfinished:
		reason = "again, because the command has failed"
	case outdated && len(m.Copies) == 1:
		reason = "after the removal of a resync's source"
	}
	if reason != "" && w.useCopy(n) {
		w.tally["operator: uses a copy "+reason]++
	}
}
