package convert

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/datapath/md"
)

var (
	// ErrCopyNeeded means that the decision has to wait for an absent copy, or for Choose.
	ErrCopyNeeded = errors.New("the conversion of the mirror needs an absent copy")
	// ErrUndecided means that an administrator must choose a copy.
	ErrUndecided = errors.New("the conversion of the mirror cannot tell which copy has the latest writes")
	// ErrIncomplete means that a copy's resync has not finished, so it cannot be the source.
	ErrIncomplete = errors.New("its resync has not finished")
)

// nodeCopy is the evidence of one node.
type nodeCopy struct {
	node string
	Evidence
}

// Decide returns the record that begins the conversion of a DRBD mirror. found has the evidence of the nodes whose
// disks work. It must be newer than m, and the result must replace exactly m.
//
// If a disk has been converted already, the database was restored. The result then names no current copy, and md's
// superblocks decide.
func Decide(m records.Mirror, found map[string]Evidence, now time.Time) (records.Mirror, error) {
	if m.Format != "" {
		return m, fmt.Errorf("the mirror already has the format %q", m.Format)
	}
	var present, converted []nodeCopy
	absent := ""
	for _, c := range m.Copies {
		e, ok := found[c.Node]
		if !ok || e.DiskID != c.DiskID {
			absent = c.Node
			continue
		}
		present = append(present, nodeCopy{c.Node, e})
		if e.InSync {
			converted = append(converted, nodeCopy{c.Node, e})
		}
	}
	if len(converted) > 0 && absent == "" && len(m.Current) == 0 {
		next, err := begin(m, converted[:1], now)
		return next.WithCurrent(now), err
	}
	sources, err := findSources(&m, present, absent)
	if err != nil {
		return m, err
	}
	next, err := begin(m, sources, now)
	if err == nil && len(sources) == 1 {
		keepBehindCopy(&next, sources[0], present)
	}
	return next, err
}

// keepBehindCopy spares the other copy a full resync if the source's bitmap lists all that it lacks (rule 3). A rolling
// upgrade leaves the copies like that.
func keepBehindCopy(m *records.Mirror, source nodeCopy, present []nodeCopy) {
	if source.Retired || !source.LogIsClean() || source.Size != m.Size {
		return
	}
	for _, other := range present {
		if other.Clean && other.Size == m.Size && source.IsAheadOf(other.Superblock) {
			m.PendingCopy(source.node).BitmapEnd = source.End
			m.PendingCopy(other.node).Slot = 1
			m.Copy(other.node).FullResync = false
		}
	}
}

// Repair returns the record of a converted mirror whose format a node of release 0.8 has dropped, as its command
// `volume mirror remove` does. It reports false unless the node's copy is converted, and the only current copy. The
// volume may have a coordinator.
func Repair(m records.Mirror, node string, e Evidence) (records.Mirror, bool) {
	if m.Format != "" || !m.IsOnlyCurrent(node) || !e.InSync || m.Copy(node).DiskID != e.DiskID {
		return m, false
	}
	m.Format = records.MirrorFormatMD
	m.Copies = slices.Clone(m.Copies)
	var pending []records.PendingCopy
	for i, c := range m.Copies {
		if c.Node != node { // Copy leaves a disk as it is if that has been converted
			m.Copies[i].FullResync = true
			pending = append(pending, records.PendingCopy{DiskID: c.DiskID, Slot: md.Spare})
		}
	}
	if len(pending) > 0 {
		m.Conversion = &records.MirrorConversion{Pending: pending}
	}
	return m, true
}

// Choose returns the record in which a node's copy is the only source, whatever it lacks. It serves `volume mirror use`
// for a copy that is not converted yet, before or after Decide. That node must not run Copy between Inspect and the
// storing of the result, which must replace exactly m while the volume has no coordinator.
func Choose(m records.Mirror, node string, e Evidence, now time.Time) (records.Mirror, error) {
	switch own := m.Copy(node); {
	case own == nil || own.DiskID != e.DiskID:
		return m, ErrNotTheCopy
	case m.Format != "" && m.PendingCopy(node) == nil:
		return m, fmt.Errorf("the copy on node %s has been converted already", node)
	case !e.isComplete():
		return m, fmt.Errorf("the copy on node %s is unusable: %w", node, ErrIncomplete)
	}
	return begin(m, []nodeCopy{{node, e}}, now)
}

// begin returns the record in which the array starts with the given copies, which must be equal.
//
// A single source always has slot 0. Had an earlier choice formatted the other copy with another slot, the two
// superblocks would claim to be equal.
func begin(m records.Mirror, sources []nodeCopy, now time.Time) (records.Mirror, error) {
	var nodes []string
	for _, s := range sources {
		nodes = append(nodes, s.node)
	}
	next := m.WithCurrent(now, nodes...)
	next.Format = records.MirrorFormatMD
	// After an interrupted grow or a restore, the source and its file system may be larger than the record says.
	next.Size = arraySize(max(m.Size, sources[0].Size))
	next.GrowingTo = 0
	if room := md.Room(sources[0].DiskSize); room < next.Size {
		return m, fmt.Errorf("the disk of node %s has room for %d of %d bytes", nodes[0], room, next.Size)
	}
	next.Conversion = &records.MirrorConversion{}
	for i, c := range next.Copies {
		p := records.PendingCopy{DiskID: c.DiskID, Slot: md.Spare}
		if slot := slices.Index(nodes, c.Node); slot >= 0 {
			p.Slot = slot
		}
		next.Copies[i].FullResync = p.Slot == md.Spare
		next.Copies[i].Follower = false // it has followed another source
		if earlier := m.PendingCopy(c.Node); earlier != nil {
			p.Fingerprint = earlier.Fingerprint
		} else if m.Format != "" {
			continue
		}
		next.Conversion.Pending = append(next.Conversion.Pending, p)
	}
	return next, nil
}

// arraySize rounds up to whole MiB. An interrupted grow can leave DRBD with all the room that the peer's disk had
// before it was enlarged. Both disks have been enlarged by then, so they have room for the rest.
func arraySize(size int64) int64 { return (size + 1<<20 - 1) &^ (1<<20 - 1) }

func findSources(m *records.Mirror, present []nodeCopy, absent string) ([]nodeCopy, error) {
	if len(m.Current) == 1 {
		i := slices.IndexFunc(present, func(c nodeCopy) bool { return m.IsCurrent(c.node) })
		if i < 0 {
			return nil, fmt.Errorf("%w: only the copy on node %s is current", ErrCopyNeeded, m.Current[0])
		}
		return present[i : i+1], checkOnlyCurrent(present[i], present, absent)
	}
	switch {
	case absent != "":
		return nil, fmt.Errorf("%w: the copy on node %s may have later writes", ErrCopyNeeded, absent)
	case len(present) != 2:
		return nil, fmt.Errorf("%w: the database may be older than another copy", ErrUndecided)
	}
	return compare(present[0], present[1], m.Size)
}

// checkOnlyCurrent refuses the only current copy if the disks contradict the record.
//
// After a resync, DRBD writes to both copies before the record names the second. If the primary's disk fails then,
// acknowledged writes reach only that second copy. The failed disk shows a crashed primary whose peer lacks nothing.
func checkOnlyCurrent(own nodeCopy, present []nodeCopy, absent string) error {
	if !own.isUpToDate() {
		return fmt.Errorf("%w: the current copy on node %s is outdated or incomplete", ErrUndecided, own.node)
	}
	if absent != "" && !own.LogIsClean() && own.Base == 0 {
		return fmt.Errorf("%w: the copy on node %s may have later writes", ErrCopyNeeded, absent)
	}
	for _, other := range present {
		if other.InSync || other.isUpToDate() && other.descendsFrom(own) {
			return fmt.Errorf("%w: the copy on node %s is current, but the copy on node %s has gone on from it",
				ErrUndecided, own.node, other.node)
		}
	}
	return nil
}

// compare decides by the superblocks alone.
func compare(a, b nodeCopy, size int64) ([]nodeCopy, error) {
	switch same := a.Clean && b.Clean && a.Generation == b.Generation; {
	case same && a.Head != b.Head: // DRBD does not know of a mount of a bare copy
		return nil, fmt.Errorf("%w: the disk of node %s or %s has been mounted by itself", ErrUndecided, a.node, b.node)
	case same && a.Size == b.Size && a.Size == arraySize(max(a.Size, size)):
		return []nodeCopy{a, b}, nil
	}
	switch first, second := a.covers(b), b.covers(a); {
	case first && second && (b.Size > a.Size || b.Size == a.Size && b.Clean):
		return []nodeCopy{b}, nil // it has seen more of a grow, or has certainly been flushed
	case first:
		return []nodeCopy{a}, nil
	case second:
		return []nodeCopy{b}, nil
	}
	return nil, fmt.Errorf("%w: neither the copy on node %s nor that on node %s is known to have all of the other's",
		ErrUndecided, a.node, b.node)
}

// newGeneration is the generation of a copy that has never had data.
const newGeneration = 4

// covers reports whether c has every acknowledged write that other has.
func (c nodeCopy) covers(other nodeCopy) bool {
	switch {
	case !c.isUpToDate() || other.Converted:
		return false
	case !other.isComplete():
		// An unrelated copy may be the target of a third copy, which a restored record does not know.
		return other.Generation <= newGeneration || other.Generation == c.Generation || c.descendsFrom(other)
	case other.Base != 0:
		// DRBD starts no further generation while it has a base, so other may have been written at any time since.
		return false
	case other.Generation != c.Generation:
		return c.descendsFrom(other)
	}
	// A primary that has crashed may have acknowledged writes after its peer's disk had failed.
	return c.Base != 0 || other.LogIsClean()
}

// descendsFrom reports whether c has gone on from the generation that other has.
func (c nodeCopy) descendsFrom(other nodeCopy) bool {
	if other.Generation == 0 || other.Generation == c.Generation {
		return false
	}
	return c.IsAheadOf(other.Superblock) || slices.Contains(c.History[:], other.Generation)
}
