package protocol

import (
	"slices"

	"lunar/datapath/layout"
)

// Everywhere is a range that overlaps all of an image, of any size.
var Everywhere = layout.Range{Off: 0, Len: layout.MaxSize}

// Op is one operation of the coordinator on a range of an image. After Begin the RangeTable owns
// its fields, except Range and Change.
type Op struct {
	Range layout.Range
	// Change marks an operation that frees, moves, shares or allocates blocks, or must be atomic.
	// It holds its range exclusively, after a recall from the holders in Recalls. Other operations
	// share their ranges.
	Change  bool
	Recalls RecallScope
	Resizes bool // it changes the image's size, which every holder knows

	Number         uint64     // of its recall, for a change
	admitted       bool       // it has its range
	awaited        []HolderID // holders that have not returned the range
	recalledRemote bool       // the range was recalled from remote holders
}

// RecallScope selects the holders that must return a range before a Change runs.
type RecallScope uint8

// Scopes.
const (
	FromAll    RecallScope = iota // the change is visible to all, or must be atomic
	FromOthers                    // it only allocates, which only a local holder with a delegation notices
	FromNobody                    // it changes nothing, and only keeps other operations out
)

// HolderID identifies a holder of one image.
type HolderID uint32

// tableHolder is a holder as the RangeTable knows it.
type tableHolder struct {
	id    HolderID
	local bool // it is in the coordinator's process and uses the image's file
}

// RangeTable orders the operations on one image by byte range. The zero value has no holder.
type RangeTable struct {
	Epoch      uint64
	generation uint64
	recalls    uint64
	holders    []tableHolder
	ops        []*Op // in order of arrival
	kept       []keptRange
	granted    *layout.Layout // see Grant; nil: nothing
	delegated  *layout.Layout // see Delegate; nil: nothing
}

// Join adds a remote holder. It has nothing until the next Grant.
func (t *RangeTable) Join(h HolderID) {
	t.holders = append(t.holders, tableHolder{id: h})
	t.MarkMissing(Everywhere)
}

// JoinLocal adds a local holder. The caller grants it the whole image under an admitted Op over
// Everywhere.
func (t *RangeTable) JoinLocal(h HolderID) {
	t.holders = append(t.holders, tableHolder{id: h, local: true})
}

// Leave removes a holder that holds nothing any more, and returns the operations that may now run.
func (t *RangeTable) Leave(h HolderID) (runnable []*Op) {
	t.holders = slices.DeleteFunc(t.holders, func(o tableHolder) bool { return o.id == h })
	for _, op := range t.ops {
		if op.admitted && t.stopAwaiting(op, h) {
			runnable = append(runnable, op)
		}
	}
	return runnable
}

// Changing reports whether a Change has its range, or waits for it.
func (t *RangeTable) Changing() bool {
	return slices.ContainsFunc(t.ops, func(op *Op) bool { return op.Change })
}

// Changes reports whether a Change that may alter the content of r has its range.
func (t *RangeTable) Changes(r layout.Range) bool {
	return slices.ContainsFunc(t.ops, func(op *Op) bool {
		return op.Change && op.admitted && op.Recalls == FromAll && op.Range.Overlaps(r)
	})
}

// NextGeneration numbers a grant.
func (t *RangeTable) NextGeneration() uint64 {
	t.generation++
	return t.generation
}

// NextRecall numbers a recall.
func (t *RangeTable) NextRecall() uint64 {
	t.recalls++
	return t.recalls
}

// Begin queues op. It returns op if that got its range at once.
func (t *RangeTable) Begin(op *Op) (admitted []*Op) {
	t.ops = append(t.ops, op)
	return t.admit()
}

// admit gives ranges out, oldest operation first, so that none starves.
func (t *RangeTable) admit() (admitted []*Op) {
	for i, op := range t.ops {
		if op.admitted || slices.ContainsFunc(t.ops[:i], op.conflicts) {
			continue
		}
		op.admitted = true
		if op.Change {
			op.Number = t.NextRecall()
			op.awaited = t.recallTargets(op)
		}
		admitted = append(admitted, op)
	}
	return admitted
}

// recallTargets lists the holders that have to return the range of a Change.
func (t *RangeTable) recallTargets(op *Op) (asked []HolderID) {
	if op.Recalls == FromNobody || t.KeepsAll(op.Range) {
		return nil
	}
	others := t.AffectsRemote(op)
	local := op.Recalls == FromAll || t.Delegated(Regions(op.Range))
	for _, h := range t.holders {
		if h.local && local || !h.local && others {
			asked = append(asked, h.id)
			op.recalledRemote = op.recalledRemote || !h.local
		}
	}
	return asked
}

func (op *Op) conflicts(o *Op) bool {
	return (op.Change || o.Change) && op.Range.Overlaps(o.Range)
}

// MayChangeData reports whether op is a Change that may alter what the image reads as. A change of Everywhere only
// pauses the image, unless it resizes it.
func (op *Op) MayChangeData() bool {
	return op.Change && op.Recalls == FromAll && (op.Range != Everywhere || op.Resizes)
}

// Awaited returns a copy of the list of holders that have yet to return op's range.
func (op *Op) Awaited() []HolderID { return slices.Clone(op.awaited) }

// Runnable reports whether op may run: it has its range, and every holder has returned it.
func (op *Op) Runnable() bool { return op.admitted && len(op.awaited) == 0 }

// Returned records that a holder has returned op's range, and reports whether it was the last.
func (t *RangeTable) Returned(op *Op, h HolderID) bool { return t.stopAwaiting(op, h) }

func (t *RangeTable) stopAwaiting(op *Op, h HolderID) (runnable bool) {
	before := len(op.awaited)
	op.awaited = slices.DeleteFunc(op.awaited, func(o HolderID) bool { return o == h })
	return before > 0 && len(op.awaited) == 0
}

// End removes a finished or abandoned op, and returns the operations that get their range as a
// result.
func (t *RangeTable) End(op *Op) (admitted []*Op) {
	t.ops = slices.DeleteFunc(t.ops, func(o *Op) bool { return o == op })
	return t.admit()
}
