package protocol

import "lunar/datapath/layout"

// Remote holders, which access the device's sectors, are granted a region when one of them first
// needs it. So the coordinator need not recall blocks that no other node uses. A grant goes to all
// remote holders that have the image open.

// States in RangeTable.granted. Withheld means that no remote holder has the range.
const (
	grantedToSome = layout.Shared  // some remote holders may lack it
	grantedToAll  = layout.Written // it was sent to all of them
)

// Region is the unit, in bytes, of grants to remote holders and of recalls from them.
const Region = 1 << 20

// Regions widens r to whole regions, which a recall of r takes from remote holders.
func Regions(r layout.Range) layout.Range { return r.Align(Region) }

// Granted reports whether a remote holder may have any of the regions of r.
func (t *RangeTable) Granted(r layout.Range) bool {
	return t.granted != nil && !t.granted.Is(Regions(r), func(s layout.State) bool { return s == layout.Withheld })
}

// AffectsRemote reports whether remote holders must be notified of op. Those that got its recall
// wait for the grant that ends it, even if another Op has withdrawn the region since.
func (t *RangeTable) AffectsRemote(op *Op) bool {
	return op.Resizes || op.recalledRemote || t.Granted(op.Range)
}

// NeedsGrant reports whether a remote holder may lack any of the regions of r.
func (t *RangeTable) NeedsGrant(r layout.Range) bool {
	return t.granted == nil || !t.granted.Is(Regions(r), func(s layout.State) bool { return s == grantedToAll })
}

// MarkMissing records that a remote holder lacks rights in r that a new grant would give it. All
// keep what they have.
func (t *RangeTable) MarkMissing(r layout.Range) {
	if t.granted == nil {
		return
	}
	if r == Everywhere {
		t.granted = t.granted.Share()
		return
	}
	for e := range t.granted.In(Regions(r)) {
		if e.State == grantedToAll {
			t.setGranted(layout.Range{Off: e.FileOff, Len: e.Len}, grantedToSome)
		}
	}
}

// Grant records that the remote holders have the regions of r. The caller holds r exclusively
// through an Op.
func (t *RangeTable) Grant(r layout.Range) { t.setGranted(r, grantedToAll) }

// Withdraw records that no remote holder has, or will use, the regions of r.
func (t *RangeTable) Withdraw(r layout.Range) {
	if t.granted != nil {
		t.setGranted(r, layout.Withheld)
	}
}

// EndRecall records that op's range is being withheld from the remote holders. It counts as
// withdrawn only if all of them have returned it.
func (t *RangeTable) EndRecall(op *Op) {
	if op.Runnable() {
		t.Withdraw(op.Range)
		t.delegated = withoutRegions(t.delegated, op.Range)
	} else {
		t.MarkMissing(op.Range)
	}
}

// EndRecallOfWrites is EndRecall for a change that has moved no block and filled no hole, but ends all write access. It
// reports whether the grant that ends the recall may have KeepReadable set.
//
// ReadsStayGranted: the regions then still count as granted, so the next change of each one recalls it. They also count
// as missing, since a holder may ignore the flag.
func (t *RangeTable) EndRecallOfWrites(op *Op) (keepReadable bool) {
	if !op.Runnable() || op.Range != Everywhere || op.Resizes {
		t.EndRecall(op)
		return false
	}
	t.MarkMissing(Everywhere)
	t.delegated = nil
	return true
}

// Memory returns the bytes that the record of the grants takes.
func (t *RangeTable) Memory() int64 { return t.granted.Memory() }

func (t *RangeTable) setGranted(r layout.Range, s layout.State) {
	r = Regions(r)
	if t.granted == nil {
		// Cannot fail.
		t.granted, _ = layout.New(layout.MaxSize, []layout.Extent{{Len: layout.MaxSize}})
	}
	// DevOff is FileOff, so that neighbours join.
	if next, err := t.granted.Replace(r, []layout.Extent{{FileOff: r.Off, DevOff: r.Off, Len: r.Len, State: s}}); err == nil {
		t.granted = next
	}
}
