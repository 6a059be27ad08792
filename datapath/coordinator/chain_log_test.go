package coordinator_test

import (
	"os/exec"
	"testing"

	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
)

// After a crash, the log is replaced and the repair markers stay intact, as after an interrupted xfs_repair -L.
func TestChainIsUnverifiedAfterADiscardedLog(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t).withHistory(t, 1)
	mustSucceed(t, v.SyncAndShutDown())
	v.nextTerm(t)
	v.wantHistory(t, 0, 1)

	mustSucceed(t, v.SyncAndShutDown())
	v.nextTerm(t, func(*coordinator.Options) {
		mustSucceed(t, v.dev.WaitUnused(ctx))
		mustSucceed(t, filesystem.Replay(ctx, v.dev, false))
		mustSucceed(t, exec.Command("xfs_admin", "-U", "generate", v.dev.Path).Run())
	})
	v.wantDamaged(t, "s0", "unclean")

	v.takeSnapshot(t, "later", "a")
	v.attach(t, "a").write(t, pattern(mib, 2), 0)
	mustSucceed(t, v.SyncAndShutDown())
	v.nextTerm(t)
	v.wantSnapshot(t, "later", pattern(mib, 1))
}
