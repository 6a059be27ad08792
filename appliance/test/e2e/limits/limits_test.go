package limits

import (
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/eventually"
)

// TestLimitHoldsOnAllNodes asserts only what a busy machine cannot spoil: that commands take long enough.
func TestLimitHoldsOnAllNodes(t *testing.T) {
	const iops, each = 100, 130
	if _, err := os.Stat("/dev/fuse"); err != nil {
		t.Skipf("this machine has no FUSE: %v", err)
	}
	b := newTestCluster(t, lab.ClusterConfig{})
	b.setLimit(api.IOLimit{IOPS: iops})
	r := b.startReaders(4096)
	for _, n := range b.Nodes {
		b.awaitWaits(n)
	}
	eventually.True(t, "top shows the wait", func() bool {
		out, err := b.Nodes[1].Ctl(b.ctx, "top", "--once", "--interval", "300ms")
		return err == nil && strings.Contains(out, "LIMIT-WAIT")
	})
	r.stop()

	began := time.Now()
	var all sync.WaitGroup
	for _, argv := range [][]string{
		bench(b.Nodes[0].URL(lab.ClusterTarget), each, 16, 4096),
		bench(b.Nodes[1].URL(lab.ClusterTarget), each, 16, 128<<10, "-w", "--pattern=7"),
		bench(b.file(b.Nodes[2]), each, 16, 4096),
	} {
		all.Go(func() {
			if _, err := lab.Run(b.ctx, argv...); err != nil {
				t.Error(err)
			}
		})
	}
	all.Wait()
	if took := time.Since(began); took < 3*time.Second {
		t.Errorf("%d commands at %d a second took %v", 3*each, iops, took)
	}

	b.setLimit(api.IOLimit{IOPS: api.MinLimitIOPS})
	host, err := b.lab.Start(bench(b.Nodes[2].URL(lab.ClusterTarget), 5000, 8, 4096)...) // for 500 s
	labtest.Check(t, err)
	b.awaitWaits(b.Nodes[2])
	b.clearLimit()
	select {
	case <-host.Exited():
	case <-time.After(eventually.Limit):
		t.Fatal("the limit outlasts its removal")
	}
	_, err = lab.QemuIO(b.ctx, b.Nodes[0].URL(lab.ClusterTarget), fmt.Sprint("read -P 7 0 ", each*128<<10))
	labtest.Check(t, err)
}
