package archive

import (
	"bytes"
	"fmt"

	"lunar/appliance/service/backup/destination"
	"lunar/datapath/layout"
)

// verifyRandomReads reads a point as a mapping does, in pieces of any number of sectors.
func (m *modelImage) verifyRandomReads(s destination.Store, point string) {
	m.t.Helper()
	want := m.points[point]
	must(m.t, WithCopy(m.t.Context(), s, "V", ByName(imagePath, point), func(c *Copy) error {
		chain, err := c.OpenRandom(m.t.Context(), s, nil)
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
