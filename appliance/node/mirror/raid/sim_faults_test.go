package raid

import (
	"context"
	"slices"

	"lunar/appliance/cluster/records"
)

// faults lists what can happen to a node, and the administrator's commands. Each run uses only some of them.
var faults = []func(*world, *node){
	(*world).powerCut, (*world).powerCut, (*world).kill, (*world).blackout, (*world).partition, (*world).loseDatabase,
	(*world).resetConnection, (*world).hangDisk, (*world).failDisk, (*world).destroyDisk, (*world).rot, (*world).rot,
	(*world).failByMD, (*world).move, (*world).addCopy, (*world).removeCopy, (*world).use, (*world).grow,
	(*world).backUpOrRestore, (*world).flicker, (*world).rotEverywhere, (*world).replaceCopy,
}

// themes are sets of faults that do harm only together, which a random choice would seldom find.
var themes = [][]func(*world, *node){
	{(*world).kill, (*world).powerCut, (*world).resetConnection},
	{(*world).killCoordinator, (*world).resetConnection},
	{(*world).rot, (*world).rot, (*world).resetConnection, (*world).killCoordinator},
	{(*world).rot, (*world).rotEverywhere, (*world).flicker, (*world).flicker},
	{(*world).rotEverywhere, (*world).flicker, (*world).resetConnection, (*world).hangDisk},
	{(*world).backUpOrRestore, (*world).use, (*world).partition, (*world).resetConnection},
	{(*world).backUpOrRestore, (*world).addCopy, (*world).removeCopy, (*world).resetConnection, (*world).move},
	{(*world).replaceCopy, (*world).replaceCopy, (*world).failDisk, (*world).killCoordinator, (*world).rot},
	{(*world).replaceCopy, (*world).backUpOrRestore, (*world).resetConnection, (*world).loseDatabase},
	{(*world).failByMD, (*world).resetConnection, (*world).loseDatabase},
}

func (w *world) killCoordinator(*node) {
	if t := w.db.holder; t != nil {
		w.kill(t.node)
	}
}

func (w *world) faultWithin(delay int) {
	w.after(w.rand.IntN(delay), func() {
		if !w.calm {
			pick(&w.scheduler, w.faults)(w, pick(&w.scheduler, w.nodes))
		}
	})
}

// delicateMoment may bring a fault right after an event, where it is most likely to do harm.
func (w *world) delicateMoment() {
	if w.chance(w.ambush) {
		w.faultWithin(pick(&w.scheduler, []int{2, 6, tickTime}))
	}
}

func (w *world) faultTime() int { return 1 + w.rand.IntN(pick(&w.scheduler, []int{2, 8, 25})*tickTime) }

// kill ends lunard and the process of the gates. I/O that the disk has goes on.
func (w *world) kill(n *node) {
	w.logf("%s is killed", n.name)
	w.halt(n)
	w.after(w.faultTime(), func() { w.revive(n) })
}

func (w *world) halt(n *node) {
	n.process.dead = true
	for _, d := range n.disks() {
		d.session = nil
	}
	for _, t := range w.terms {
		if t.node == n {
			t.end("it is killed")
		}
	}
}

func (w *world) revive(n *node) {
	if n.process.dead && (w.survivor == nil || w.survivor == n) {
		w.logf("%s is back", n.name)
		n.process = &process{}
	}
}

func (w *world) powerCut(n *node) {
	w.logf("%s loses power", n.name)
	w.kill(n)
	n.boots++
	for _, d := range n.disks() {
		w.losePower(d)
	}
}

func (w *world) blackout(*node) {
	for _, n := range w.nodes {
		w.powerCut(n)
	}
}

// flicker is a blackout after which all nodes return together, so that the next term finds every copy.
func (w *world) flicker(*node) {
	w.blackout(nil)
	w.after(w.rand.IntN(tickTime), func() {
		for _, n := range w.nodes {
			w.revive(n)
		}
	})
}

// during sets a flag for a while.
func (w *world) during(flag *bool, n *node, what string) {
	w.logf("%s: %s", n.name, what)
	*flag = true
	w.after(w.faultTime(), func() { *flag = false })
}

func (w *world) partition(n *node) {
	w.during(&n.cutOff, n, "it is cut off")
	if w.chance(50) {
		w.loseDatabase(n)
	}
}

func (w *world) loseDatabase(n *node) { w.during(&n.noDatabase, n, "the database is unreachable") }

func (w *world) resetConnection(n *node) {
	for _, t := range w.terms {
		for _, l := range t.gates.legs {
			if l != nil && l.disk.node == n {
				t.gates.breakSession(l, l.session)
			}
		}
	}
}

// victim returns one of a node's disks, or nil.
func (w *world) victim(n *node) *disk {
	if n.other != nil && w.db.record.Replacement.DiskID == n.other.id && w.chance(50) {
		return n.other
	}
	return n.disk
}

func (w *world) hangDisk(n *node) {
	if d := w.victim(n); d != nil {
		w.logf("%s hangs", d)
		d.hungUntil = w.now + w.faultTime()
	}
}

func (w *world) failDisk(n *node) {
	if d := w.victim(n); d != nil {
		w.during(&d.failing, n, d.String()+" fails")
	}
}

func (w *world) destroyDisk(n *node) {
	if d := w.victim(n); d != nil && w.chance(30) {
		w.logf("%s is destroyed", d)
		d.destroyed = true
		w.changed = true
	}
}

func (w *world) rot(n *node) { w.rotSector(n, w.rand.IntN(maxSectors)) }

func (w *world) rotEverywhere(*node) {
	s := w.rand.IntN(maxSectors)
	for _, n := range w.nodes {
		w.rotSector(n, s)
	}
}

func (w *world) rotSector(n *node, s int) {
	if d := w.victim(n); d != nil {
		w.logf("sector %d of %s rots", s, d)
		d.rotten |= 1 << s
		w.sectors[s].rottedAt = w.writes
		w.changed = true
	}
}

// failByMD lets md fail a leg by itself, even with admitted writes. Between two clones of one write, no gate could
// notice that. md does it there only if its bad-block log is full, which the model has too.
func (w *world) failByMD(n *node) {
	for _, t := range w.terms {
		for _, r := range t.array.members {
			if r.leg.disk.node == n && t.array.sending == 0 && t.array.inSync() > 1 && t.serving {
				t.array.failLeg(r)
			}
		}
	}
}

func (w *world) command(wish func(*Coordinator)) {
	if t := w.db.holder; t != nil {
		t.wish = wish
	}
}

func (w *world) move(*node) {
	if t := w.db.holder; t != nil {
		w.command(func(*Coordinator) { t.stopping = true })
	}
}

func (w *world) grow(*node) {
	size := min(w.db.record.Size+chunkSectors*sectorSize, maxSectors*sectorSize)
	w.command(func(c *Coordinator) { w.logf("grow: %v", c.Grow(context.Background(), size)) })
}

func (w *world) newCopy(n *node) records.MirrorCopy {
	return records.MirrorCopy{Node: n.name, DiskID: uint64(len(w.disks)), DiskSize: 1 << 30}
}

func (w *world) addCopy(n *node) { w.addDisk(n, &n.disk, AddCopy) }

// replaceCopy sometimes cancels a replacement instead.
func (w *world) replaceCopy(n *node) {
	if m := cloneRecord(w.db.record); m.IsReplacing() && w.chance(30) && CancelReplacement(&m, m.Replacement.ID()) == nil {
		w.put(m)
		return
	}
	w.addDisk(n, &n.other, ReplaceCopy)
}

// addDisk overwrites the disk in a bay of a node.
func (w *world) addDisk(n *node, bay **disk, change func(*records.Mirror, records.MirrorCopy) error) {
	m, c := cloneRecord(w.db.record), w.newCopy(n)
	if n.process.dead || change(&m, c) != nil {
		return
	}
	if old := *bay; old != nil {
		old.session = nil
		old.destroyed = true
	}
	*bay = w.format(n, SpareCopy(volumeID, &m, c))
	w.disks = append(w.disks, *bay)
	w.put(m)
}

// removeCopy leaves the disk as it is, so that a restored record can find it.
func (w *world) removeCopy(n *node) {
	m := cloneRecord(w.db.record)
	switch {
	case m.Copy(n.name) == nil:
	case RemoveStaleCopy(&m, n.name) == nil:
		w.put(m)
	default:
		w.command(func(c *Coordinator) {
			w.logf("remove %s: %v", n.name, c.Record.RemoveCopy(context.Background(), n.name))
		})
	}
}

func (w *world) use(n *node) {
	if n.disk == nil || n.process.dead {
		return
	}
	w.move(n)
	w.offlineUntil = w.now + 8*tickTime
	w.spawn(n.process, func() {
		w.await(func() bool { return w.db.key == 0 || w.now > w.offlineUntil })
		d := n.disk
		o := w.offline(n)
		o.Store = client{world: w, node: n, chooses: d}
		w.logf("use %s: %v", d, o.Use(context.Background(), n.name))
		w.offlineUntil = 0
	})
}

func (w *world) backUpOrRestore(*node) {
	if w.chance(40) {
		w.db.backup = cloneRecord(w.db.record)
	} else {
		w.restore()
	}
}

// maintain is an administrator who does only what nobody else can: choose a copy, replace disks, and move the volume
// after an alert. It sees nothing of md but what the product reports.
func (w *world) maintain() (hopeless bool) {
	m := &w.db.record
	intact := func(c records.MirrorCopy) bool { return !w.disks[c.DiskID].destroyed }
	if !slices.ContainsFunc(m.Copies, func(c records.MirrorCopy) bool { return intact(c) && m.IsCurrent(c.Node) }) {
		return !w.chooseCopy()
	}
	for _, c := range m.Copies {
		if !intact(c) {
			w.removeCopy(w.node(c.Node))
		}
	}
	if m.IsReplacing() && !intact(m.Replacement) {
		w.replaceCopy(w.node(m.Replacement.Node))
	}
	if len(m.Copies) < 2 {
		w.addCopy(pick(&w.scheduler, w.nodes))
	}
	if t := w.db.holder; t != nil && t.alert {
		w.count("abandoned resync")
		w.move(nil)
	}
	return false
}

func (w *world) chooseCopy() bool {
	var best *disk
	for _, c := range w.db.record.Copies {
		d := w.disks[c.DiskID]
		if !d.destroyed && d.durable.superblock().InSync && (best == nil || slices.Contains(w.named, d)) {
			best = d
		}
	}
	if best != nil {
		w.use(best.node)
	}
	return best != nil
}
