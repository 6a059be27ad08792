package csi

import (
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"lunar/appliance/test/lab"
)

// TestOnMirror takes a claim through its life on a mirrored pool, whose coordinator is powered off in between.
func TestOnMirror(t *testing.T) {
	if os.Getenv(longEnv) == "" {
		t.Skip("needs a kernel for each node: make suite NAME=mirror")
	}
	s := openSite(t, 20*time.Minute)
	c, err := s.lab.Cluster(s.ctx, lab.ClusterConfig{
		Nodes: 2, Witness: true, Mirror: true, Size: 512 * mib, Extra: "[api]\naddress = \"0.0.0.0:9443\"\n",
	})
	s.must(err)
	primary, secondary := c.Nodes[0], c.Nodes[1]
	s.api = secondary.API
	s.servers = primary.Address + ":9443," + secondary.Address + ":9443"
	add := c.AddVolumeRequest()
	add.Format = "xfs"
	s.ok(s.api.AddVolume(s.ctx, add))
	s.must(errors.Join(c.AwaitCurrent(s.ctx, waitLimit), c.Move(s.ctx, primary)))
	s.connect()

	v := s.volume("pvc-1", "", 8*mib)
	s.must(v.create())
	v.use(s, "write -P 1 0 1M")
	s.must(v.snapshot())
	v.use(s, "write -P 2 0 4k")

	primary.Host.PowerOff()
	clone := v.clone("pvc-2")
	s.must(lab.Poll(waitLimit, clone.create)) // as the provisioner repeats it
	v.size *= 2
	s.must(v.expand())
	v.checkSize(v.size)
	for claim, read := range map[*testVolume]string{v: "read -P 2 0 4k", clone: "read -P 1 0 1M"} {
		s.must(claim.attach("a"))
		if !strings.Contains(claim.published["portals"], secondary.Portal()) {
			t.Fatalf("the portals lack the surviving node: %v", claim.published)
		}
		claim.published["portals"] = secondary.Portal()
		s.must(s.qemuIO(claim.published, read))
		s.must(claim.detach("a"))
	}
	s.must(errors.Join(clone.delete(), v.deleteSnapshot(), v.delete()))
	s.checkEmpty()
}
