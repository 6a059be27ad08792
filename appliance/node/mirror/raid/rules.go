package raid

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/datapath/md"
)

// copySuperblock is a copy with its superblock.
type copySuperblock struct {
	md.Superblock
	node string
}

func (c copySuperblock) id() records.CopyID { return records.CopyID{Node: c.node, DiskID: c.DiskID} }

func nodesOf(copies []copySuperblock) []string {
	nodes := make([]string, len(copies))
	for i, c := range copies {
		nodes[i] = c.node
	}
	return nodes
}

// checkConverted refuses a copy that may still have DRBD's metadata, or only a part of md's.
func checkConverted(m *records.Mirror, node string) error {
	if m.Format != records.MirrorFormatMD || m.PendingCopy(node) != nil {
		return fmt.Errorf("the copy on node %s has not been converted from DRBD's format", node)
	}
	return nil
}

// checkIdentity refuses a superblock that is not that of the copy which the record names.
func checkIdentity(volumeID string, c *records.MirrorCopy, sb md.Superblock) error {
	if sb.Array != md.ArrayOf(volumeID) || sb.DiskID != c.DiskID {
		return fmt.Errorf("the disk of node %s holds another copy than the cluster database names", c.Node)
	}
	return nil
}

// sameStop reports whether the copies may be assembled together (rule 10). One copy always may.
func sameStop(copies []copySuperblock) bool {
	for i, c := range copies {
		for _, other := range copies[:i] {
			if !c.SameStop(other.Superblock) {
				return false
			}
		}
	}
	return true
}

// hasAllWrites reports whether the record names a copy as current, or as a follower.
func hasAllWrites(m *records.Mirror, id records.CopyID) bool {
	c := m.Disk(id)
	return c != nil && (c.Follower || m.IsCurrentDisk(id))
}

func isLastCopy(m *records.Mirror, id records.CopyID) bool {
	return len(m.Current) == 1 && m.IsCurrentDisk(id)
}

// chooseStart returns the copies that stay current at the start of a term, and those that follow them (rule 10). One of
// the usable copies must be current.
func chooseStart(
	m *records.Mirror, usable []copySuperblock, self string, failed func(records.CopyID) bool,
) (kept, followers []copySuperblock) {
	current := slices.DeleteFunc(slices.Clone(usable), func(c copySuperblock) bool { return !m.IsCurrent(c.node) })
	if len(current) == len(usable) && sameStop(current) {
		return current, nil
	}
	source := current[0]
	for _, c := range current {
		if !failed(c.id()) && (c.node == self || failed(source.id())) {
			source = c
		}
	}
	if source.Size < m.Size { // md could not grow during the resync
		return []copySuperblock{source}, nil
	}
	return []copySuperblock{source}, slices.DeleteFunc(slices.Clone(usable), func(c copySuperblock) bool {
		return c.node == source.node || failed(c.id())
	})
}

// markFull demands a full resync of the copies that are not current, with exceptions (rule 12).
func markFull(m *records.Mirror, except ...records.CopyID) {
	for _, c := range m.Disks() {
		if !slices.Contains(except, c.ID()) && !m.IsCurrentDisk(c.ID()) {
			c.FullResync = true
		}
	}
}

// makeCurrent lets the record name exactly the given copies.
func makeCurrent(m *records.Mirror, nodes ...string) {
	*m = m.WithCurrent(time.Now(), nodes...)
	for _, node := range nodes {
		c := m.Copy(node)
		c.FullResync = false
		c.ResyncBegun = false
		c.Follower = false
	}
}

// setFollowers lets the record name exactly the given copies as followers.
func setFollowers(m *records.Mirror, nodes ...string) {
	for i := range m.Copies {
		m.Copies[i].Follower = slices.Contains(nodes, m.Copies[i].Node)
	}
}

// beginTerm changes the record for an array that is assembled from the given copies (rules 9, 10 and 12).
func beginTerm(m *records.Mirror, kept, followers []copySuperblock) error {
	for i, c := range slices.Concat(kept, followers) {
		if !hasAllWrites(m, c.id()) || i < len(kept) && !m.IsCurrent(c.node) {
			return fmt.Errorf("the copy on node %s has been dropped meanwhile", c.node)
		}
	}
	makeCurrent(m, nodesOf(kept)...)
	setFollowers(m, nodesOf(followers)...)
	if !kept[0].Clean {
		for i := range m.Copies {
			// Rule 4 does not cover a leg during its resync. So a write may have reached that copy, and neither its
			// data nor its bit the kept copy.
			if c := &m.Copies[i]; c.ResyncBegun {
				c.FullResync = true
			}
		}
		if m.BitmapIncomplete {
			markFull(m)
		}
	}
	m.BitmapIncomplete = false
	return nil
}

// chooseRecovery says how a copy that is not current is added to the running array (rule 12).
func chooseRecovery(c *records.MirrorCopy, sb md.Superblock, array md.Status) md.Recovery {
	hasBadBlocks := func(m md.Member) bool { return len(m.BadBlocks) > 0 }
	switch {
	case c.FullResync || sb.Slot == md.Spare || sb.Size != array.Size:
		return md.InFull
	case c.ResyncBegun && slices.ContainsFunc(array.Members, hasBadBlocks):
		// The last attempt may have written garbage for an unreadable sector and cleared the bit, and have ended before
		// the copy's bad-block log was stored.
		return md.InFull
	case len(sb.BadBlocks) > 0:
		// Rule 16 did not cover an earlier attempt. A write may have healed such a sector and had its bit cleared, while
		// the copy's log still hides it. And Linux 6.12 gives up a recovery that has to list a bad block again.
		return md.InFull
	}
	return md.ByBitmap
}

// lists reports whether c was in an array with a member of the given number.
func (c copySuperblock) lists(number int) bool {
	return number < len(c.Roles) && c.Roles[number] != md.Spare
}

// ranWith reports whether c's superblock names another copy as a member. A copy also lists its own number, which is
// unique only within one running array: each single source of a conversion has number 0.
func (c copySuperblock) ranWith(other copySuperblock) bool {
	return c.Number != other.Number && c.lists(other.Number)
}

// chooseRestored returns the copies that certainly have every acknowledged write, given all copies of a restored
// record (rule 13). The error says why an administrator must choose.
func chooseRestored(all []copySuperblock) ([]copySuperblock, error) {
	var winners []copySuperblock
	for _, c := range all {
		switch {
		case !c.InSync:
		case len(winners) == 0 || c.Events > winners[0].Events:
			winners = []copySuperblock{c}
		case c.Events == winners[0].Events:
			winners = append(winners, c)
		}
	}
	if len(winners) == 0 {
		return nil, errors.New("no copy is complete")
	}
	if !sameStop(winners) {
		return nil, errors.New("the copies were in use when they were last written")
	}
	if err := checkWinner(winners[0], all); err != nil {
		return nil, err
	}
	return winners, nil
}

// checkWinner returns an error if another copy may have writes that the one with the highest event count lacks.
func checkWinner(winner copySuperblock, all []copySuperblock) error {
	stoppedWith := 0
	for _, c := range all {
		switch {
		case c.node == winner.node, // or one that stopped with it, even in the middle of its resync
			c.Events == winner.Events && c.Clean && winner.Clean && winner.ranWith(c) && c.ranWith(winner):
			stoppedWith++
		case c.Slot == md.Spare || c.Events >= winner.Events:
			return fmt.Errorf("the copy on node %s was being filled, perhaps from a later copy", c.node)
		case !c.ranWith(winner):
			return fmt.Errorf("nodes %s and %s have each used their copy without the other", winner.node, c.node)
		}
	}
	// A member with a lower count is no safer than an unknown one. The winner's superblock may be the last thing that
	// it stored before it was dropped, while the other member stored further data and never that superblock.
	members := 0
	for number := range winner.Roles {
		if winner.lists(number) {
			members++
		}
	}
	if members > stoppedWith {
		return fmt.Errorf("the copy on node %s was last used with another, which may be ahead", winner.node)
	}
	return nil
}

// Action names what a step does.
type Action string

// The actions, from the most urgent.
const (
	ActionNone    Action = ""
	ActionRelease Action = "release a copy"
	ActionSlots   Action = "set the number of slots"
	ActionSize    Action = "record the size"
	ActionAdmit   Action = "make a copy current"
	ActionResync  Action = "start a resync"
)

// stepState is what a step decides by. The record must have been read before the rest.
type stepState struct {
	record records.Mirror
	array  md.Status
	legs   []leg
	tried  records.CopyID // the copy whose resync was attempted last
	held   records.CopyID // see Coordinator.HoldReplacement
}

// leg is a copy that has a gate.
type leg struct {
	md.Leg
	records.CopyID
	failed bool // its gate has failed, or has begun to
}

// member returns md's view of a leg. A leg that md does not have counts as failed.
func member(array md.Status, l leg) md.Member {
	if i := slices.IndexFunc(array.Members, func(m md.Member) bool { return m.Path == l.Path }); i >= 0 {
		return array.Members[i]
	}
	return md.Member{State: md.Failed}
}

// mustRelease reports whether a leg is of no further use. The gate of the only current copy goes on trying.
func (f *stepState) mustRelease(l leg) bool {
	if f.record.Disk(l.CopyID) == nil || l.CopyID == f.held {
		return true
	}
	return member(f.array, l).State == md.Failed || l.failed && !isLastCopy(&f.record, l.CopyID)
}

// isStuck reports whether md has failed the only current copy.
func (f *stepState) isStuck(l leg) bool {
	return isLastCopy(&f.record, l.CopyID) && member(f.array, l).State == md.Failed
}

func (f *stepState) anyGateFailed() bool {
	return slices.ContainsFunc(f.legs, func(l leg) bool { return l.failed })
}

// idleResync returns the node of a copy that waits for md although nothing holds md up, or "".
func (f *stepState) idleResync() string {
	i := slices.IndexFunc(f.legs, func(l leg) bool { return member(f.array, l).State == md.Behind })
	if i < 0 || f.array.Action != md.Idle || f.anyGateFailed() {
		return ""
	}
	return f.legs[i].Node
}

// chooseAction returns the most urgent action, and the copy that it concerns.
func chooseAction(f *stepState) (_ Action, none records.CopyID) {
	// This release ends the term. It comes first, because md may refuse to give up another leg as its last.
	if i := slices.IndexFunc(f.legs, f.isStuck); i >= 0 {
		return ActionRelease, f.legs[i].CopyID
	}
	if i := slices.IndexFunc(f.legs, f.mustRelease); i >= 0 {
		return ActionRelease, f.legs[i].CopyID
	}
	if f.array.Slots != max(len(f.record.Disks()), 2) {
		return ActionSlots, none
	}
	if f.array.Size > f.record.Size {
		return ActionSize, none
	}
	// Copies are added one at a time, because the resync of one marks the others (rule 12).
	if i := slices.IndexFunc(f.legs, func(l leg) bool { return !f.record.IsCurrentDisk(l.CopyID) }); i >= 0 {
		if member(f.array, f.legs[i]).State == md.InSync && !f.array.ResyncPending {
			return ActionAdmit, f.legs[i].CopyID
		}
		return ActionNone, none
	}
	// A resync makes its target incomplete at once. If the source is failing, no complete copy may be left.
	if f.anyGateFailed() {
		return ActionNone, none
	}
	// While md resyncs after a crash or a grow, Linux 6.12 may read from a leg that is not in sync.
	if id := f.nextAbsent(); id != none && !f.array.ResyncPending {
		return ActionResync, id
	}
	return ActionNone, none
}

// nextAbsent returns a copy without a leg, or zero. They take turns, so that an unreachable one holds up no other.
func (f *stepState) nextAbsent() (id records.CopyID) {
	for _, c := range f.record.Disks() {
		hasLeg := slices.ContainsFunc(f.legs, func(l leg) bool { return l.CopyID == c.ID() })
		if !hasLeg && c.ID() != f.held && (id.Node == "" || id == f.tried) {
			id = c.ID()
		}
	}
	return id
}
