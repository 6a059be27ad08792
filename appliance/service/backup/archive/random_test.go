package archive

import (
	"bytes"
	"errors"
	"fmt"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/retention"
	"lunar/datapath/layout"
)

// verifyRandomReads reads a point as a mapping does, in pieces of any number of sectors.
func (m *modelImage) verifyRandomReads(s destination.Store, point string) {
	m.t.Helper()
	want := m.points[point]
	must(m.t, WithCopy(m.t.Context(), s, "V", ByName(imagePath, point), func(c *Copy) error {
		chain, err := c.OpenRandom(m.t.Context(), s)
		got := bytes.Repeat([]byte{0xee}, int(layout.Sectors(c.Size)))
		for off, sectors := 0, 1; err == nil && off < len(got); sectors = sectors*7%1021 + 1 {
			n := min(sectors*512, len(got)-off)
			err = chain.Read(got[off:][:n], int64(off))
			off += n
		}
		if err == nil && !bytes.Equal(got[:c.Size], want) {
			return fmt.Errorf("mapped point %s differs at %v", point, differences(got[:c.Size], want))
		}
		return err
	}))
}

func TestPinOfADeadMappingExpires(t *testing.T) {
	m, keep := newModel(t, 1, 4*block), retention.Policy{Last: 1}
	must(t, m.run(keep, noCrash))
	s := m.open()
	defer s.Close()
	pin := Pin{Point: m.verify()[0].Name, Mapping: volumeID, Until: time.Now().Add(-time.Minute)}
	must(t, AddPin(t.Context(), s, "V-"+volumeID, pin))
	must(t, m.run(keep, noCrash))
	if all := m.verify(); len(all) != 1 || len(m.files("pin-*")) > 0 {
		t.Errorf("left: %v, %v", all, m.files("pin-*"))
	}
}

func TestPinArrivesDuringAPrune(t *testing.T) {
	m, ctx := newModel(t, 1, 4*block), t.Context()
	must(t, errors.Join(m.run(retention.Policy{}, noCrash), m.run(retention.Policy{}, noCrash)))
	s := m.open()
	defer s.Close()
	w, err := OpenWriter(ctx, s, volumeID, "V", false)
	must(t, err)
	must(t, AddPin(ctx, s, w.folder, Pin{Point: w.Points[0].Name}))
	_, err = w.Prune(ctx, "", retention.Policy{Last: 1}, time.UTC)
	if all := m.verify(); len(all) != 2 || api.CodeOf(err) != api.Busy {
		t.Errorf("%v: %v", all, err)
	}
}
