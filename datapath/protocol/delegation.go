package protocol

import "lunar/datapath/layout"

// A read delegation promises a holder that neither the content nor the disk address of a shared extent changes until
// the holder has answered a recall of its region (DelegatedStays). The holder may therefore cache the extent by its
// address, for all images that have the same blocks. A grant promises less: the coordinator overwrites a block that it
// has granted as Shared without a recall, if the block only waits to be saved, or is shared no longer.

// Delegation is the answer to a request for read delegations.
type Delegation struct {
	Extents []layout.Extent // sorted and Shared, with their addresses on the device
	// Futile means that no other part of the image can be delegated now either.
	Futile bool
}

// RecallOfDelegations returns the recall that ends all of a holder's read delegations of an image. It takes no grant,
// and no grant ends it. Its range is empty and lies beyond every image, unlike that of any change.
func RecallOfDelegations(call Call, number uint64) Recall {
	return Recall{Call: call, Number: number, Range: layout.Range{Off: layout.MaxSize}}
}

// EndsOnlyDelegations reports whether r is a RecallOfDelegations.
func (r Recall) EndsOnlyDelegations() bool { return r == RecallOfDelegations(r.Call, r.Number) }

// Delegate records that a holder has a read delegation of the extents, which are sorted. The caller holds their
// regions exclusively through an Op. No holder may be able to write the extents, and none of their regions is kept.
func (t *RangeTable) Delegate(extents []layout.Extent, remote bool) error {
	marks := make([]layout.Extent, len(extents))
	for i, e := range extents { // DevOff is FileOff, so that neighbors join
		marks[i] = layout.Extent{FileOff: e.FileOff, DevOff: e.FileOff, Len: e.Len, State: layout.Shared}
	}
	next, err := withExtents(t.delegated, marks)
	if err != nil {
		return err
	}
	t.delegated = next
	for _, e := range extents {
		for at := Regions(e.Range()).Off; remote && at < e.End(); at += Region {
			if region := (layout.Range{Off: at, Len: Region}); !t.Granted(region) {
				t.setGranted(region, grantedToSome) // so that every change recalls it from the other nodes
			}
		}
	}
	return nil
}

// Delegated reports whether a holder may have a read delegation of any of r.
func (t *RangeTable) Delegated(r layout.Range) bool {
	return t.delegated != nil && !t.delegated.Is(r, isUndelegated)
}

// RestrictDelegated returns extents with the delegated blocks as Shared, so that no holder writes them.
func (t *RangeTable) RestrictDelegated(extents []layout.Extent) []layout.Extent {
	if t.delegated == nil {
		return extents
	}
	return layout.RestrictWrites(extents, t.delegated, isUndelegated)
}

// DelegationMemory returns the bytes that the record of the delegations takes.
func (t *RangeTable) DelegationMemory() int64 { return t.delegated.Memory() }

func isUndelegated(s layout.State) bool { return s != layout.Shared }

// withExtents returns delegated, which may be nil, with more extents.
func withExtents(delegated *layout.Layout, extents []layout.Extent) (*layout.Layout, error) {
	switch {
	case len(extents) == 0:
		return delegated, nil
	case delegated == nil:
		return layout.New(layout.MaxSize, extents)
	}
	return delegated.Overlay(extents)
}

// withoutRegions returns delegated without the regions of r. It returns nil if nothing is left.
func withoutRegions(delegated *layout.Layout, r layout.Range) *layout.Layout {
	if r = Regions(r); delegated == nil || delegated.Is(r, isUndelegated) {
		return delegated
	}
	if rest, _ := delegated.Replace(r, nil); rest.Bytes(layout.Shared) > 0 { // holes cannot fail
		return rest
	}
	return nil
}

// maxOvertaking bounds the recalls that are remembered for one request. After more, its answer is ignored.
const maxOvertaking = 64

// HeldDelegations is a holder's side of the read delegations of one image. The zero value has none.
type HeldDelegations struct {
	extents *layout.Layout
	request uint64         // number of the latest request
	awaited bool           // its answer can still be accepted
	lost    []layout.Range // since that request
}

// Extents returns an immutable layout in which the delegated extents are Shared, or nil if there are none.
func (d *HeldDelegations) Extents() *layout.Layout { return d.extents }

// Request is called before a request is sent, and returns its number. Answers to earlier requests will be ignored.
func (d *HeldDelegations) Request() uint64 {
	d.request++
	d.awaited = true
	d.lost = nil
	return d.request
}

// Accept adds the answer to a request. A recall can overtake that answer, so it leaves out all that was lost since the
// request.
func (d *HeldDelegations) Accept(request uint64, answer Delegation) error {
	if !d.awaited || request != d.request {
		return nil
	}
	d.awaited = false
	next, err := withExtents(nil, answer.Extents)
	if err != nil {
		return err
	}
	for _, r := range d.lost {
		next = withoutRegions(next, r)
	}
	d.lost = nil
	if next == nil {
		return nil
	}
	var valid []layout.Extent
	for e := range next.All() {
		if e.State == layout.Shared {
			valid = append(valid, e)
		}
	}
	if next, err = withExtents(d.extents, valid); err == nil {
		d.extents = next
	}
	return err
}

// Lose ends the delegations in the regions of r. The holder calls it before it answers a recall of r, and with
// Everywhere before it calls a new coordinator, and whenever its attachment ends or may have been ended.
func (d *HeldDelegations) Lose(r layout.Range) {
	d.extents = withoutRegions(d.extents, r)
	if d.awaited = d.awaited && len(d.lost) < maxOvertaking; d.awaited {
		d.lost = append(d.lost, r)
	}
}
