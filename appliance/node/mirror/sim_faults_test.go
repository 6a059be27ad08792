package mirror

import (
	"slices"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/datapath/drbd"
)

// simFault is a fault, or a command of the operator. inject reports whether it was possible.
type simFault struct {
	name   string
	inject func(w *simWorld, n *simNode) bool
}

var simFaults = []simFault{
	{"link cut", func(_ *simWorld, n *simNode) bool {
		n.troubles |= linkCut
		n.kernel.breakLink()
		return true
	}},
	{"connection reset", func(_ *simWorld, n *simNode) bool {
		n.kernel.breakLink()
		return true
	}},
	{"isolation", func(w *simWorld, n *simNode) bool {
		n.troubles |= isolated
		if w.oneIn(2) {
			n.troubles |= linkCut
			n.kernel.breakLink()
		}
		return true
	}},
	{"pause", func(_ *simWorld, n *simNode) bool {
		n.troubles |= paused
		return true
	}},
	{"kill", func(w *simWorld, n *simNode) bool {
		if w.oneIn(2) {
			n.troubles |= daemonDown
		}
		n.kill()
		return true
	}},
	{"lost lease", func(w *simWorld, _ *simNode) bool {
		w.db.endTerm()
		return true
	}},
	{"disk failure", (*simWorld).failDisk},
	{"power cut", (*simWorld).cutPower},
	{"power cut of all", func(w *simWorld, _ *simNode) bool {
		for _, n := range w.nodes {
			w.cutPower(n)
		}
		return true
	}},
	{"move", func(w *simWorld, _ *simNode) bool {
		d := w.db.holder
		if d == nil || !d.mounted {
			return false
		}
		d.leaving = true
		return true
	}},
	{"restore", (*simWorld).restore},
	{"replacement", func(w *simWorld, n *simNode) bool { return w.removeCopy(n) || w.addCopy(w.nodes[w.random.IntN(3)]) }},
	{"use", (*simWorld).useCopy},
}

// heal ends some of a node's troubles.
func (w *simWorld) heal(n *simNode, troubles trouble, disk bool) {
	if d := w.diskOf(n.name); disk && d != nil && d.broken {
		w.trace("%s: the disk returns", n.name)
		d.broken = false
	}
	if n.has(troubles) {
		n.troubles &^= troubles
		w.trace("%s: troubles left: %05b", n.name, n.troubles)
	}
}

// loseCache drops some of the writes that are not durable.
func (w *simWorld) loseCache(d *simDisk) {
	lost := d.cached & writeSet(w.random.Uint64()|w.random.Uint64())
	d.data &^= lost
	d.lost |= lost
	d.cached = 0
	w.noteLostCache(lost)
}

func (w *simWorld) failDisk(n *simNode) bool {
	k := &n.kernel
	disk := k.disk
	if disk == nil || n.has(paused) {
		return false
	}
	disk.broken = true
	disk.failed = true
	disk.everFailed = true
	if d := n.daemon; d != nil && d.mounted && !k.Suspended && w.oneIn(2) { // a write finds the fault
		if write := w.newWrite(); write != 0 {
			k.disk = nil
			k.submit(request{write: write, issuer: d})
		}
	}
	w.loseCache(disk)
	if peer := w.db.record.PeerOf(n.name); peer != nil {
		k.peerLacked = disk.data &^ w.diskOf(peer.Node).data
	}
	k.detach()
	return true
}

func (w *simWorld) cutPower(n *simNode) bool {
	n.kill()
	if d := n.kernel.disk; d != nil {
		w.loseCache(d)
	}
	n.kernel.reset()
	n.troubles |= poweredOff
	return true
}

// restore is `cluster restore`, for which all nodes stop. The backup names the same disks as the lost database.
func (w *simWorld) restore(*simNode) bool {
	m := w.backup
	sameDisk := func(a, b records.MirrorCopy) bool { return a.WWID == b.WWID }
	if !slices.EqualFunc(m.Copies, w.db.record.Copies, sameDisk) || w.oneIn(3) {
		w.backup = w.db.record
		return false
	}
	for _, n := range w.nodes {
		if n.kill(); w.oneIn(2) {
			w.cutPower(n)
		}
	}
	for _, n := range w.nodes { // it takes longer than DRBD's time-out
		if k := &n.kernel; k.link != nil && k.link.broken {
			k.dropLink(drbd.WFConnection)
		}
	}
	w.db.underWay = nil
	w.db.endTerm()
	m = m.WithCurrent(time.Time{}) // rule 8: records.Catalog.ForgetCurrentCopies
	w.db.put(m)
	return true
}

// removeCopy is volumeops.Service.RemoveMirrorCopy.
func (w *simWorld) removeCopy(n *simNode) bool {
	m := w.db.record
	kept := m.PeerOf(n.name)
	if len(m.Copies) < 2 || m.Copy(n.name) == nil || w.db.holder != nil && w.db.holder.node == n {
		return false
	}
	if !m.IsOnlyCurrent(kept.Node) && !w.isEligible(w.node(kept.Node)) {
		return false
	}
	w.noteRemoval(n, kept.Node)
	m = m.WithCurrent(time.Time{}, kept.Node)
	m.Copies = []records.MirrorCopy{*kept}
	w.db.put(m)
	return true
}

// addCopy is volumeops.Service.AddMirrorCopy.
func (w *simWorld) addCopy(n *simNode) bool {
	m := w.db.record
	if len(m.Copies) > 1 || m.Copy(n.name) != nil || len(m.Current) == 0 || n.daemon == nil || n.kernel.Configured ||
		n.daemon.view.Copy(n.name) != nil {
		return false
	}
	m.Copies = append(slices.Clip(m.Copies), records.MirrorCopy{Node: n.name, WWID: w.newDisk().wwid})
	w.db.put(m)
	w.tally["added copies"]++
	return true
}

// useCopy is volumeops.Service.UseMirrorCopy, with --accept-loss.
func (w *simWorld) useCopy(n *simNode) bool {
	busy := func(n *simNode) bool { return n.daemon != nil && n.daemon.mustUse }
	if w.db.term != 0 || w.hasCandidate() || n.daemon == nil || w.db.record.Copy(n.name) == nil ||
		slices.ContainsFunc(w.nodes, busy) {
		return false
	}
	w.trace("%s: the operator uses this copy", n.name)
	n.daemon.mustUse = true
	return true
}
