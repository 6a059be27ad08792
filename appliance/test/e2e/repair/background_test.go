package repair

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/eventually"
)

// TestBackgroundDefragmentation lets the coordinator defragment an image by itself, while initiators write through all
// nodes. The commands go to another node.
func TestBackgroundDefragmentation(t *testing.T) {
	searchOften := func(l *lab.Lab) { l.DefragmentDelay = 200 * time.Millisecond }
	b := newTestCluster(t, fileSystems[0], lab.ClusterConfig{Nodes: 3}, searchOften)
	coordinator, err := b.Coordinator(b.ctx)
	labtest.Check(t, err)
	other := b.Others(coordinator)[0]
	await := func(command, want string) {
		t.Helper()
		eventually.NoError(t, command, func() error {
			out, err := other.Ctl(b.ctx, strings.Fields(command)...)
			if err == nil && !strings.Contains(out, want) {
				err = fmt.Errorf("%q is not in %s", want, out)
			}
			return err
		})
	}
	set, show := "volume set "+lab.ClusterVolume+" --auto-defragment ", "volume show "+lab.ClusterVolume
	await(show, "on, at most 16MiB/s; no image needs it")
	await(set+"off", "automatic defragmentation is off")
	await(show, "Auto-defragment:  off\n")
	b.fragment()
	b.startPatientLoad()
	await(set+"4MiB", "is on, at most 4MiB/s")
	await(show, "on, at most 4MiB/s; at "+lab.ClusterImage)
	await(set+"1GiB", "is on, at most 1GiB/s")
	await("log", "image "+lab.ClusterImage+" was defragmented in the background")
	b.awaitProgress()
	b.finish()
	for _, n := range b.Nodes {
		b.verifyFragments(n)
	}
	labtest.Check(t, b.Eject(b.ctx))
	labtest.Check(t, b.Stop())
	labtest.Check(t, b.CheckFileSystem(b.ctx))
}
