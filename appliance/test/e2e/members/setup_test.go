package members

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

func TestMain(m *testing.M) { labtest.Main(m) }

// testCluster is a lab with a cluster.
type testCluster struct {
	*lab.Cluster
	t   *testing.T
	ctx context.Context //nolint:containedctx // of the test, whose helpers all need it
	lab *lab.Lab
}

func newTestCluster(t *testing.T) *testCluster {
	t.Helper()
	ctx, l := labtest.Open(t, 6*time.Minute, "qemu-io", "mkfs.xfs", "xfs_io", "fsfreeze", "ip")
	return &testCluster{t: t, ctx: ctx, lab: l}
}

func long() bool { return os.Getenv("LUNAR_LONG") != "" }

func onlyLong(t *testing.T) {
	t.Helper()
	if !long() {
		t.Skip("make suite NAME=members runs it")
	}
}

// start creates the cluster. Short runs use a lease that is safe on a busy machine; long runs use
// LUNAR_LEASE or the product's default.
func (b *testCluster) start(c lab.ClusterConfig) {
	b.t.Helper()
	if c.Size, c.Lease = 1<<30, cmp.Or(os.Getenv("LUNAR_LEASE"), "2s"); !long() {
		c.Lease = "8s"
	}
	var err error
	b.Cluster, err = b.lab.Cluster(b.ctx, c)
	b.check(err)
	b.t.Cleanup(func() { b.check(b.Stop()) })
}

func (b *testCluster) check(err error) {
	b.t.Helper()
	if err != nil {
		b.t.Fatal(err)
	}
}

func (b *testCluster) run(argv ...string) {
	b.t.Helper()
	_, err := lab.Run(b.ctx, argv...)
	b.check(err)
}

func (b *testCluster) ctl(n *lab.ClusterNode, command string) string {
	b.t.Helper()
	out, err := n.Ctl(b.ctx, strings.Fields(command)...)
	b.check(err)
	return out
}

// await runs a command until its output or its error matches.
func (b *testCluster) await(n *lab.ClusterNode, command, pattern string) {
	b.t.Helper()
	b.check(lab.Poll(time.Minute, func() error {
		out, err := n.Ctl(b.ctx, strings.Fields(command)...)
		if text := fmt.Sprint(out, err); !regexp.MustCompile(pattern).MatchString(text) {
			time.Sleep(200 * time.Millisecond)
			return fmt.Errorf("%s on %s: no %q in %s", command, n.Name, pattern, text)
		}
		return nil
	}))
}

func (b *testCluster) awaitVoters(n int) {
	b.t.Helper()
	b.await(b.Nodes[0], "cluster status --json", fmt.Sprintf(`"living": %d`, n))
}

// configure changes a node's configuration for its next start.
func (b *testCluster) configure(n *lab.ClusterNode, from, to string) {
	b.t.Helper()
	text, err := os.ReadFile(n.ConfigPath)
	b.check(err)
	b.check(os.WriteFile(n.ConfigPath, []byte(strings.Replace(string(text), from, to, 1)), 0o600))
}
