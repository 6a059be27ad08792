package daemon

import (
	"encoding/binary"
	"fmt"
	"testing"

	"lunar/internal/eventually"
	"lunar/iscsi/scsi"
)

// preferredGroups returns the port groups that have the bit PREF. Each group has one port.
func (i *initiator) preferredGroups() (ids []uint16) {
	i.t.Helper()
	const size = 12
	i.clearAttentions()
	r := i.command(cdb16(0xA3, 0x0A, 6, 64), nil, 64)
	for at := 4; r.status == scsi.Good && at+size <= len(r.data); at += size {
		if r.data[at]&0x80 != 0 {
			ids = append(ids, binary.BigEndian.Uint16(r.data[at+2:]))
		}
	}
	return ids
}

func TestOwnMachinePrefersADirectNode(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	c := newTestCluster(t, 1)
	c.exportImage(t)
	n, ctx := c.all[0], t.Context()
	i := login(t, n.portal(), initiatorName, iqn)
	for _, redirected := range []bool{false, true, false} {
		must(t, n.client.RedirectVolume(ctx, "Volume1", redirected))
		eventually.NoError(t, "PREF follows the volume's state", func() error {
			if got := fmt.Sprint(i.preferredGroups()); got != map[bool]string{false: "[1]", true: "[]"}[redirected] {
				return fmt.Errorf("redirected %t, and the groups %s are preferred", redirected, got)
			}
			return nil
		})
	}
}
