package clusterfs

import (
	"crypto/rand"
	"os"
	"path/filepath"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// TestCopies counts the writes of cp, each of which costs a commit.
func TestCopies(t *testing.T) {
	const size, steps = 8*mib + 1000, 9
	b := newTestCluster(t)
	coordinator, others := b.roles()
	data := make([]byte, size)
	_, _ = rand.Read(data)
	original := filepath.Join(t.TempDir(), "original")
	labtest.Check(t, os.WriteFile(original, data, 0o600))
	writes := func(n *lab.ClusterNode) uint64 {
		count, err := b.counter(n, func(c *api.Counters) uint64 { return directWrites(c) + redirectedWrites(c) })
		labtest.Check(t, err)
		return count
	}
	for _, n := range []*lab.ClusterNode{coordinator, others[0]} {
		first, second := n.Name+".first", n.Name+".second"
		for _, c := range []struct{ from, to string }{
			{original, b.pathOn(n, first)},
			{b.pathOn(n, first), b.pathOn(n, second)},
		} {
			before := writes(n)
			b.run("cp", c.from, c.to)
			if got := writes(n) - before; got != steps {
				t.Errorf("%s took %d writes, want %d", c.to, got, steps)
			}
		}
		b.run("cmp", original, b.pathOn(others[1], second))
	}
	b.ejectAndCheck()
}
