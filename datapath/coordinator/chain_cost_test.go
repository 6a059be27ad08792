package coordinator_test

import (
	"os"
	"path"
	"testing"

	"lunar/datapath/protocol"
	"lunar/internal/eventually"
)

func (v *chainVolume) awaitIdleCleaner(t *testing.T) {
	t.Helper()
	eventually.True(t, "the end of the cleanup", func() bool { return !v.IsCleaningChains() })
}

// A cleanup opens every point. It would also remove the stray layer.
func TestChainIsNotCleanedAfterAListOrARead(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t)
	a := v.filledImage(t, pattern(mib, 1))
	v.takeSnapshot(t, "s", "a")
	v.detach(t, a)
	v.nextTerm(t)
	mustSucceed(t, v.AwaitChainCleanup(ctx))
	stray := path.Dir(v.chainFiles(t, "base")[0]) + "/layer-9-9-0"
	v.inRoot(t, func(root string) error { return os.WriteFile(root+stray, nil, 0o600) })
	v.wantSnapshot(t, "s", pattern(mib, 1))
	if v.awaitIdleCleaner(t); len(v.chainFiles(t, "layer-*")) != 1 {
		t.Error("the chain has been cleaned")
	}
}

func TestChainIsCleanedAfterTheLastReaderOfADeletedSnapshot(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t)
	v.filledImage(t, pattern(mib, 1))
	v.takeSnapshot(t, "s", "a")
	view, err := v.OpenView(protocol.SnapshotPath("s", "a"))
	mustSucceed(t, err)
	defer view.Close()
	if v.dropSnapshot(t, "s"); len(v.chainFiles(t, "point-*")) != 1 {
		t.Fatal("the point has ended beneath its reader")
	}
	view.Close()
	if v.awaitIdleCleaner(t); len(v.chainFiles(t, "*")) > 0 {
		t.Error("the chain is left")
	}
}
