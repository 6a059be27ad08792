package repair

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"lunar/appliance/test/lab"
)

// TestBackgroundDefragmentation lets the coordinator defragment an image by itself, while initiators write through all
// nodes. The commands go to another node.
func TestBackgroundDefragmentation(t *testing.T) {
	searchOften := func(l *lab.Lab) { l.DefragmentDelay = 200 * time.Millisecond }
	b := newTestCluster(t, fileSystems[0], lab.ClusterConfig{Nodes: 3}, searchOften)
	b.Via = b.NonCoordinator()
	await := func(command, want string) {
		t.Helper()
		b.Await(command, func() error {
			out, err := b.TryCtl("%s", command)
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
	b.StartPatientLoad()
	await(set+"4MiB", "is on, at most 4MiB/s")
	await(show, "on, at most 4MiB/s; at "+lab.ClusterImage)
	await(set+"1GiB", "is on, at most 1GiB/s")
	await("log", "image "+lab.ClusterImage+" was defragmented in the background")
	b.AwaitProgress(progress)
	b.FinishLoad()
	for _, n := range b.Nodes {
		b.verifyFragments(n)
	}
	b.EjectStopAndCheck()
}
