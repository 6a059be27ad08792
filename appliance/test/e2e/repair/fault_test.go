package repair

import (
	"context"
	"errors"
	"fmt"
	"time"

	"lunar/appliance/test/lab"
)

// coordinatorFault is a way in which a volume loses its coordinator, and how the node comes back.
type coordinatorFault struct {
	name       string
	begin, end func(context.Context, *lab.ClusterNode) error
}

var faults = []coordinatorFault{
	{"killed", func(_ context.Context, n *lab.ClusterNode) error { n.Kill(); return nil }, restart},
	{"cut off from the others", cutWithTool, reconnect},
	// The guard kills a stopped daemon.
	{"stopped", func(ctx context.Context, n *lab.ClusterNode) error { return n.Freeze(ctx) }, restart},
}

func restart(ctx context.Context, n *lab.ClusterNode) error { return n.Restart(ctx) }

// stopToolScript stops the repair tools in a node's own kernel. They may have ended already.
const stopToolScript = `cd /proc
for comm in $(grep -lsE 'xfs_repair|^e2fsck' [0-9]*/comm); do kill -STOP ${comm%/*} || test ! -e $comm; done`

// cutWithTool isolates a node that keeps running and keeps its path to the LUN. It stops the repair
// tool there, so that the tool still exists when the node loses the volume.
func cutWithTool(ctx context.Context, n *lab.ClusterNode) error {
	_, err := n.Host.Shell(ctx, stopToolScript)
	return errors.Join(err, n.CutNetwork(ctx))
}

func reconnect(ctx context.Context, n *lab.ClusterNode) error {
	return errors.Join(n.RestoreNetwork(ctx), n.RestartIfExited(ctx, 3*time.Second))
}

// awaitOtherThan waits until a node other than n is the coordinator.
func (b *testCluster) awaitOtherThan(n *lab.ClusterNode) {
	b.T.Helper()
	other := b.Others(n)[0]
	b.AwaitWithin(time.Minute, "another coordinator", func() error {
		all, err := other.API.Volumes(b.Ctx)
		if err == nil && (len(all) != 1 || all[0].Coordinator == "" || all[0].Coordinator == n.Name) {
			err = fmt.Errorf("node %s is still the coordinator: %+v", n.Name, all)
		}
		return err
	})
}
