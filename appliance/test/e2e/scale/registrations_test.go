package scale

import (
	"encoding/binary"
	"fmt"
	"testing"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
	"lunar/internal/eventually"
	"lunar/iscsi/scsi"
)

// 4,096 hosts with the longest names register through three nodes, and the next host is refused. One host then
// registers and unregisters in a loop.
func TestLimitOfRegistrations(t *testing.T) {
	skipUnlessLong(t)
	const limit, longestName, unitAttention, noResources, allRegistrants = 4096, 223, 6, 0x055504, 7
	ctx, l := labtest.Open(t, 20*time.Minute, "mkfs.xfs", "ip")
	c, err := l.Cluster(ctx, lab.ClusterConfig{Size: 512 << 20})
	labtest.Check(t, err)
	labtest.Check(t, c.Serve(ctx, 16<<20))
	send := func(host int, cdb, list []byte, want int) *load.CommandResult {
		t.Helper()
		name := fmt.Sprintf("%s%0*d", lab.InitiatorPrefix, longestName-len(lab.InitiatorPrefix), host)
		s, err := load.Login(ctx, c.Nodes[host%len(c.Nodes)].Portal(), lab.ClusterTarget, name, 1, eventually.Limit)
		labtest.Check(t, err)
		defer s.Close()
		for {
			a, err := s.Do(cdb, list, want)
			labtest.Check(t, err)
			if a.Key() != unitAttention {
				return &a
			}
		}
	}
	change := func(host int, action byte, key, serviceKey int) *load.CommandResult {
		cdb, list := load.ReserveOut(action, allRegistrants, uint64(key), uint64(serviceKey))
		return send(host, cdb, list, 0)
	}
	expectKeys := func(want uint32) {
		t.Helper()
		for i, n := range c.Nodes {
			if got := binary.BigEndian.Uint32(send(i, load.ReserveIn(0), nil, 256).Data[4:]) / 8; got != want {
				t.Fatalf("node %s has %d registrations, want %d", n.Name, got, want)
			}
		}
	}
	for host := 1; host <= limit; host++ {
		if err := change(host, load.PRRegister, 0, host).Err(); err != nil {
			t.Fatalf("registration %d: %v", host, err)
		}
	}
	if a := change(0, load.PRRegister, 0, 1); a.Sense != noResources {
		t.Errorf("one more registration gets %v", a.Err())
	}
	for range 800 {
		labtest.Check(t, change(1, load.PRRegister, 1, 0).Err())
		labtest.Check(t, change(1, load.PRRegister, 0, 1).Err())
	}
	labtest.Check(t, change(1, load.PRReserve, 1, 0).Err())
	labtest.Check(t, c.Nodes[2].Stop())
	labtest.Check(t, c.Nodes[2].Restart(ctx))
	labtest.Check(t, c.Nodes[2].AwaitLUN(ctx, lab.ClusterTarget))
	expectKeys(limit)
	labtest.Check(t, change(1, load.PRPreemptAbort, 1, 0).Err())
	expectKeys(1)
	if a := send(2, load.Write(0, load.Block, false), make([]byte, load.Block), 0); a.Status != scsi.ReservationConflict {
		t.Errorf("a preempted host's write gets %v", a.Err())
	}
}
