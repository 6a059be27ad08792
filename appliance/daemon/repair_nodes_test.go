package daemon

import (
	"os"
	"sync"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/internal/eventually"
)

// A volume that no node can mount gets no node fenced, which would stop the I/O of other volumes
// too. Any node can repair it.
func TestVolumeThatDoesNotMountFencesNobody(t *testing.T) {
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("it takes a minute and a half: make suite NAME=repair runs it")
	}
	if !inOwnProcess(t) {
		return
	}
	c := newTestCluster(t, 2)
	c.exportImage(t)
	c.stop()
	damage(t, c.loops[0].Path, "agf 0", "write -d freeblks 17", "agf 1", "write -d magicnum 0")
	began := time.Now()
	var all sync.WaitGroup // in parallel, because one node alone has no majority
	for _, b := range c.all {
		all.Go(func() { b.start() })
	}
	all.Wait()
	kinds := map[string]int{} // new events, by kind and node
	eventually.True(t, "each node has tried to take the volume over, the second one after the first", func() bool {
		clear(kinds)
		must(t, c.all[0].client.Log(t.Context(), "Volume1", false, func(e api.Event) error {
			if e.Time.After(began) {
				kinds[e.Kind+" "+e.Node]++
			}
			return nil
		}))
		return kinds["coordinator.failed n1"] > 0 && kinds["coordinator.failed n2"] > 0
	})
	t.Log(kinds)
	if kinds["node.fenced n1"]+kinds["node.fenced n2"] > 0 {
		t.Error("nodes fence each other")
	}
	r, err := c.all[1].client.RepairVolume(t.Context(), "Volume1", api.Repair{}, func(s api.RepairStep) { t.Log(s) })
	if must(t, err); !r.Damaged || !r.Repaired {
		t.Errorf("%+v", r)
	}
	c.awaitServed(t)
}
