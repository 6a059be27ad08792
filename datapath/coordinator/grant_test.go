package coordinator

import (
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/uring"
)

// TestGrantTakesNothingBack checks that a grant never withholds what remote holders have, since
// grants are not acknowledged.
func TestGrantTakesNothingBack(t *testing.T) {
	im := newImage(&Coordinator{}, 0, "", nil, nil)
	im.remote.regions.all = time.Now()
	im.table.Join(1)
	im.table.Grant(layout.Range{Off: protocol.Region, Len: protocol.Region})
	im.table.Keep(layout.Range{Off: 4 * protocol.Region, Len: 512}, time.Now())
	window := layout.Range{Len: 6 * protocol.Region}
	want := []layout.Range{{Len: protocol.Region}, {Off: 2 * protocol.Region, Len: 4 * protocol.Region}}
	if got := im.remote.ungrantable(window); !slices.Equal(got, want) {
		t.Errorf("%v stay while every region may have been given blocks, want %v", got, want)
	}
	im.remote.regions.all = time.Time{}
	want = []layout.Range{{Off: 4 * protocol.Region, Len: protocol.Region}}
	if got := im.remote.ungrantable(window); !slices.Equal(got, want) {
		t.Errorf("%v stay, want %v", got, want)
	}
}

// recordingHolder is a local holder that records what Describe reports.
type recordingHolder struct {
	idleHolder
	layout *layout.Layout
}

func (*recordingHolder) ByFile(*uring.File, protocol.LocalFile) {}

func (d *recordingHolder) Describe(lists ...[]layout.Extent) {
	for _, extents := range lists {
		d.layout, _ = d.layout.Overlay(extents)
	}
}

// TestFailedWriteIsNoHole checks that a range is withheld after a failed write, part of which may
// be on disk, and after a write during Withhold.
func TestFailedWriteIsNoHole(t *testing.T) {
	const size = 1 << 20
	l, err := layout.New(size, nil)
	if err != nil {
		t.Fatal(err)
	}
	near := &recordingHolder{layout: l}
	im := newImage(&Coordinator{}, 0, "", nil, l)
	im.holders[1] = attachedHolder{Holder: near, local: near}
	p := filesystem.AlignedBuffer(4096)
	im.writer.recordWritten([]*mappingWrite{{P: p}, {P: p, Off: 4096, err: unix.EIO}, {P: p, Off: 8192}, {err: unix.EIO}}, nil)
	want := []layout.Extent{{Len: 4096, State: layout.Written}, {FileOff: 4096, Len: 4096},
		{FileOff: 8192, DevOff: 8192, Len: 4096, State: layout.Written}, {FileOff: 12288, Len: size - 12288, State: layout.Hole}}
	if got := im.layout.Extents(); !slices.Equal(got, want) {
		t.Errorf("%v, want %v", got, want)
	}
	if got := near.layout.Extents(); !slices.Equal(got, want) {
		t.Errorf("who goes by the file has %v, want %v", got, want)
	}
	im.c.withheld.Store(true)
	im.writer.recordWritten([]*mappingWrite{{P: p, Off: 16384}}, nil)
	if e, _ := near.layout.At(16384); e.State != layout.Withheld {
		t.Errorf("written while nothing is granted, and said to be %v", e)
	}
}
