package coordinator_test

import (
	"errors"
	"testing"

	"lunar/datapath/coordinator"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
)

func TestNodeOwner(t *testing.T) {
	for _, fs := range []filesystem.Type{filesystem.XFS, filesystem.Ext4} {
		t.Run(string(fs), func(t *testing.T) {
			dev := format(t, fs, 400*mib, loopdev.Options{})
			for i, step := range []struct {
				what, cluster, node string
				former              string
				takeOver, eject     bool
				want                error
				marked              string
			}{
				{what: "a release without marks"},
				{what: "the next mount", node: "a", marked: "a"},
				{what: "another node", node: "b", want: coordinator.ErrForeign, marked: "a"},
				{what: "another cluster", cluster: "B", node: "b", want: coordinator.ErrForeign, marked: "a"},
				{what: "a new ID", node: "b", former: "a", marked: "b"},
				{what: "a wrong former ID", node: "a", former: "c", want: coordinator.ErrForeign, marked: "b"},
				{what: "the first ID again", node: "a", former: "b", marked: "a"},
				{what: "a downgrade", marked: "a"},
				{what: "cluster init", cluster: "A", node: "a"},
				{what: "the node alone again", node: "a", want: coordinator.ErrForeign},
				{what: "a take-over from a cluster", node: "b", takeOver: true, marked: "b"},
				{what: "the former cluster", cluster: "A", node: "a", want: coordinator.ErrForeign, marked: "b"},
				{what: "a take-over from a node", node: "c", takeOver: true, marked: "c"},
				{what: "an eject", node: "c", eject: true},
				{what: "after the eject", node: "a", marked: "a"},
			} {
				c, err := coordinator.Open(ctx, dev, coordinator.Options{
					Epoch: uint64(i + 1), Cluster: step.cluster, TakeOver: step.takeOver,
					Node: coordinator.NodeMark{ID: step.node, Name: "n1"}, FormerNodeID: step.former,
				})
				if err == nil && step.eject {
					err = c.Disown()
				}
				if c != nil {
					err = errors.Join(err, c.Close(ctx))
				}
				marks, peekErr := coordinator.PeekMarks(ctx, dev)
				if !errors.Is(err, step.want) || peekErr != nil || marks.Node.ID != step.marked {
					t.Fatalf("%s: %v; %+v, %v", step.what, err, marks, peekErr)
				}
			}
		})
	}
}

// A power cut leaves the disk as another machine sees it during the mount.
func TestMountIsVisibleAtOnce(t *testing.T) {
	for _, fs := range []filesystem.Type{filesystem.XFS, filesystem.Ext4} {
		t.Run(string(fs), func(t *testing.T) {
			dev := format(t, fs, 400*mib, loopdev.Options{})
			mountAndUnmount := func(o coordinator.Options) {
				t.Helper()
				c, err := coordinator.Open(ctx, dev, o)
				must(t, err)
				must(t, c.Close(ctx))
			}
			standalone := coordinator.Options{Epoch: 2, Node: coordinator.NodeMark{ID: "b", Name: "n2"}, TakeOver: true}
			otherCluster := standalone
			otherCluster.Cluster = "B"
			for _, next := range []coordinator.Options{otherCluster, standalone} {
				mountAndUnmount(coordinator.Options{Epoch: 1, Cluster: "A", TakeOver: true})
				must(t, coordinator.ClaimAndCrash(ctx, dev, next))
				marks, err := coordinator.PeekMarks(ctx, dev)
				if err != nil || !errors.Is(marks.CheckOwner("A", "a"), coordinator.ErrForeign) {
					t.Errorf("the former cluster is not refused after %q: %+v, %v", next.Cluster, marks, err)
				}
			}

			standalone.TakeOver = false
			mountAndUnmount(standalone)
			must(t, coordinator.ClaimAndCrash(ctx, dev, standalone))
			if dirty, err := filesystem.HasDirtyLog(ctx, dev); err != nil || !dirty {
				t.Errorf("an idle mount looks unmounted: %v", err)
			}
		})
	}
}
