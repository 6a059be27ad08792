package protocol

import (
	"slices"
	"testing"

	"lunar/datapath/layout"
)

// sharedAt returns a Shared extent whose address differs from its offset.
func sharedAt(off, length int64) layout.Extent {
	return layout.Extent{FileOff: off, DevOff: off + 100*Region, Len: length, State: layout.Shared}
}

func acceptExtents(t *testing.T, d *HeldDelegations, request uint64, extents ...layout.Extent) {
	t.Helper()
	if err := d.Accept(request, Delegation{Extents: extents}); err != nil {
		t.Fatal(err)
	}
}

func expectHeld(t *testing.T, d *HeldDelegations, want ...layout.Extent) {
	t.Helper()
	var got []layout.Extent
	if l := d.Extents(); l != nil {
		got = slices.DeleteFunc(l.Extents(), func(e layout.Extent) bool { return isUndelegated(e.State) })
	}
	if !slices.Equal(got, want) || len(want) == 0 && d.Extents() != nil {
		t.Fatalf("the holder has %v (no layout: %v), want %v", got, d.Extents() == nil, want)
	}
}

func TestOnlyTheLatestRequestIsAnsweredOnce(t *testing.T) {
	var d HeldDelegations
	first := d.Request()
	d.Lose(at(0))
	second := d.Request() // the first has timed out, and its recall is forgotten now
	acceptExtents(t, &d, first, sharedAt(0, Region))
	expectHeld(t, &d)

	acceptExtents(t, &d, second, sharedAt(0, Region))
	expectHeld(t, &d, sharedAt(0, Region))
	d.Lose(at(0))
	acceptExtents(t, &d, second, sharedAt(0, Region))
	expectHeld(t, &d)
}

func TestRecallCutsItsRegionFromAnExtent(t *testing.T) {
	for _, overtakes := range []bool{false, true} {
		var d HeldDelegations
		request, recalled := d.Request(), layout.Range{Off: Region + 4096, Len: 512}
		if overtakes {
			d.Lose(recalled)
		}
		acceptExtents(t, &d, request, sharedAt(4096, 3*Region))
		if !overtakes {
			d.Lose(recalled)
		}
		expectHeld(t, &d, sharedAt(4096, Region-4096), sharedAt(2*Region, Region+4096))

		before := d.Extents() // package volume compares the pointers to find out whether anything was lost
		if d.Lose(recalled); d.Extents() != before {
			t.Error("the recall of a region without delegations has replaced the layout")
		}
	}
}

func TestOvertakingRecallsAreBounded(t *testing.T) {
	for recalls, want := range map[int][]layout.Extent{maxOvertaking: {sharedAt(0, Region)}, maxOvertaking + 1: nil} {
		var d HeldDelegations
		request := d.Request()
		for range recalls {
			d.Lose(layout.Range{Off: Region, Len: Region})
		}
		acceptExtents(t, &d, request, sharedAt(0, Region))
		expectHeld(t, &d, want...)
	}
}

func TestInvalidDelegationChangesNothing(t *testing.T) {
	overlapping := []layout.Extent{sharedAt(Region, 2*Region), sharedAt(2*Region, Region)}
	var d HeldDelegations
	acceptExtents(t, &d, d.Request(), sharedAt(0, Region))
	if d.Accept(d.Request(), Delegation{Extents: overlapping}) == nil {
		t.Error("the holder has accepted overlapping extents")
	}
	expectHeld(t, &d, sharedAt(0, Region))

	var table RangeTable
	if table.Delegate(overlapping, true) == nil || table.Delegated(Everywhere) || table.Granted(Everywhere) {
		t.Error("the table has recorded overlapping extents")
	}
}

func TestRemoteDelegationCountsAsGrantOfEachRegion(t *testing.T) {
	for _, remote := range []bool{false, true} {
		var table RangeTable
		table.Grant(layout.Range{Len: Region})
		if err := table.Delegate([]layout.Extent{sharedAt(Region-4096, Region+8192)}, remote); err != nil {
			t.Fatal(err)
		}
		for i, want := range []bool{true, remote, remote, false} {
			region := layout.Range{Off: int64(i) * Region, Len: Region}
			if table.Granted(region) != want || table.NeedsGrant(region) != (i > 0) {
				t.Errorf("remote %v: region %d is granted: %v; needs a grant: %v",
					remote, i, table.Granted(region), table.NeedsGrant(region))
			}
		}
	}
}

func TestDelegationsEndWithTheirRecall(t *testing.T) {
	for name, end := range map[string]func(*RangeTable, *Op){
		"of everything": (*RangeTable).EndRecall,
		"of writes":     func(table *RangeTable, op *Op) { table.EndRecallOfWrites(op) },
	} {
		var table RangeTable
		table.JoinLocal(1)
		if err := table.Delegate([]layout.Extent{sharedAt(0, Region)}, false); err != nil {
			t.Fatal(err)
		}
		for _, returned := range []bool{false, true} {
			op := &Op{Range: Everywhere, Change: true}
			table.Begin(op)
			if returned {
				table.Returned(op, 1)
			}
			end(&table, op)
			table.End(op)
			if table.Delegated(at(0)) == returned || (table.DelegationMemory() == 0) != returned {
				t.Errorf("recall %s, returned %v: delegated %v, in %d bytes",
					name, returned, table.Delegated(at(0)), table.DelegationMemory())
			}
		}
	}
}
