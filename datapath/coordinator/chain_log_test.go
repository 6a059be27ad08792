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

// A term of release 0.8 leaves the record of a clean end alone, and a discarded log hides that term.
func TestChainIsUnverifiedAfterAForcedRepair(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t).withHistory(t, 1)
	run := func(args ...string) func(*coordinator.Options) {
		return func(*coordinator.Options) {
			mustSucceed(t, v.dev.WaitUnused(ctx))
			mustSucceed(t, exec.Command(args[0], append(args[1:], v.dev.Path)...).Run())
		}
	}
	v.nextTerm(t, run("xfs_admin", "-U", "generate"))
	v.wantHistory(t, 0, 1)
	v.nextTerm(t, run("xfs_repair", "-L"))
	v.wantDamaged(t, "s0", "unclean")
}
