package daemon

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/config"
	"lunar/datapath/device/loopdev"
	"lunar/internal/eventually"
)

// testCluster runs several nodes in this process. Each reaches the LUN through its own loop device
// over the same file.
type testCluster struct {
	all   []*testNode
	file  string
	loops []*loopdev.Loop
}

// newTestCluster starts a cluster of n nodes on loopback addresses.
func newTestCluster(t *testing.T, n int) *testCluster {
	t.Helper()
	file := filepath.Join(t.TempDir(), "lun")
	must(t, os.WriteFile(file, nil, 0o600))
	must(t, os.Truncate(file, 1<<30))
	return newTestClusterOn(t, file, n)
}

// newTestClusterOn is newTestCluster with that file as the LUN.
func newTestClusterOn(t *testing.T, file string, n int) *testCluster {
	t.Helper()
	if os.Getenv(subprocessEnv) == "" {
		t.Fatal("a test with a cluster must begin with inOwnProcess")
	}
	before := runtime.GOMAXPROCS(4 + 4*n) // each engine's rings keep a P while they wait
	t.Cleanup(func() { runtime.GOMAXPROCS(before) })
	c := &testCluster{file: file}
	for i := range n {
		loop, err := loopdev.Attach(file, loopdev.Options{})
		must(t, err)
		t.Cleanup(func() { must(t, loop.Detach()) })
		b := newTestNode(t)
		b.config.Node.Name = fmt.Sprintf("n%d", i+1)
		b.config.Cluster.Address = fmt.Sprintf("127.0.%d.%d", os.Getpid()%250+1, i+1)
		b.config.Cluster.Profile = config.ProfileFast
		b.config.Cluster.Lease = safeLease
		b.config.ISCSI.Portals = []string{b.config.Cluster.Address + ":0"}
		b.config.Replication.Address = b.config.Cluster.Address + ":3347"
		b.config.Storage = config.Storage{Devices: []string{loop.Path}, SharedKernel: true}
		b.config.Fence.InFlight = config.Duration(300 * time.Millisecond)
		b.config.Engine.Rings = 1
		c.all, c.loops = append(c.all, b), append(c.loops, loop)
	}
	first := c.all[0]
	_, err := first.start().InitCluster(t.Context())
	must(t, err)
	for _, b := range c.all[1:] {
		token, err := first.client.NewToken(t.Context(), api.NewToken{})
		must(t, err)
		_, err = b.start().JoinCluster(t.Context(), api.Join{Address: first.config.Cluster.Address, Token: token.Token})
		must(t, err)
	}
	return c
}

func (c *testCluster) stop() {
	var all sync.WaitGroup // in parallel, or the last would lack a majority for too long
	for _, b := range c.all {
		all.Go(b.stop)
	}
	all.Wait()
}

func TestThreeNodes(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	c := newTestCluster(t, 3)
	defer c.stop()
	first := c.all[0]
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	_, err := first.client.AddVolume(ctx, api.AddVolume{Device: c.loops[0].Path, Format: "xfs"})
	apitest.WantRefusal(t, err, api.Refused, "cannot be fenced", "--allow-unfenced")
	_, err = first.client.AddVolume(ctx, api.AddVolume{Device: c.loops[0].Path, Format: "xfs", AllowUnfenced: true})
	must(t, err)
	_, err = first.client.CreateImage(ctx, api.CreateImage{Image: "Volume1/disk.img", Size: 64 << 20})
	must(t, err)
	_, err = first.client.CreateTargetFor(ctx, iqn, api.AllInitiators)
	must(t, err)
	_, err = first.client.Map(ctx, iqn, api.Map{Image: "Volume1/disk.img"})
	must(t, err)
	for _, b := range c.all {
		eventually.True(t, "the LUN is on every node", func() bool {
			all, err := b.client.Targets(ctx)
			return err == nil && len(all) == 1 && len(all[0].LUNs) == 1 && all[0].LUNs[0].State == api.LUNOnline
		})
	}
	for i, b := range c.all {
		must(t, qemuIO(t, b.portal(), "", fmt.Sprintf("write -P %d %dM 1M", i+1, i)))
	}
	for _, b := range c.all {
		must(t, qemuIO(t, b.portal(), "", "read -P 1 0 1M", "read -P 2 1M 1M", "read -P 3 2M 1M"))
	}
	_, err = first.daemon.parts.failover.MoveVolume(ctx, "Volume1", "n2")
	must(t, err)
	for i, b := range c.all {
		must(t, qemuIO(t, b.portal(), "", fmt.Sprintf("write -P %d %dM 1M", i+11, i+8)))
	}
	for _, b := range c.all {
		must(t, qemuIO(t, b.portal(), "", "read -P 11 8M 1M", "read -P 12 9M 1M", "read -P 13 10M 1M", "read -P 3 2M 1M"))
	}
	for _, b := range c.all {
		awaitLogout(t, b.client)
	}
	must(t, first.client.Unmap(ctx, iqn, 0))
	must(t, first.client.EjectVolume(ctx, "Volume1")) // from a node that does not coordinate it
	must(t, exec.Command("xfs_repair", "-n", c.loops[0].Path).Run())
	for _, b := range c.all {
		eventually.True(t, "the volume is gone on every node", func() bool {
			all, err := b.client.Volumes(ctx)
			return err == nil && len(all) == 0
		})
	}
}

// A LUN that a cluster has not ejected is refused elsewhere; one that it has ejected is not.
func TestVolumeOfAnotherCluster(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	c := newTestCluster(t, 1)
	defer c.stop()
	first, device := c.all[0], c.loops[0].Path
	_, err := first.client.AddVolume(t.Context(), api.AddVolume{Device: device, Format: "xfs", AllowUnfenced: true})
	must(t, err)
	first.stop()

	other := newTestNode(t)
	other.config.Storage = first.config.Storage
	other.start()
	defer other.stop()
	before := sectorsWrittenTo(t, device)
	_, err = other.client.AddVolume(t.Context(), api.AddVolume{Device: device})
	apitest.WantRefusal(t, err, api.Refused, "another cluster", "--take-over")
	if sectorsWrittenTo(t, device) != before {
		t.Error("the refusal has written to a disk that the other cluster may have mounted")
	}
	_, err = other.client.AddVolume(t.Context(), api.AddVolume{Device: device, TakeOver: true})
	must(t, err)
	must(t, other.client.EjectVolume(t.Context(), "Volume1"))
	_, err = other.client.AddVolume(t.Context(), api.AddVolume{Device: device})
	must(t, err)
}

// A node becomes present only after the writes of its previous process have finished, because the
// others take its presence as proof of that. The test holds the device as such a write does, with
// the guard's mark, on a path that the new process need not use.
func TestStartWaitsForWritesBefore(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	c := newTestCluster(t, 1)
	defer c.stop()
	first := c.all[0]
	_, err := first.client.AddVolume(t.Context(), api.AddVolume{Device: c.loops[0].Path, Format: "xfs", AllowUnfenced: true})
	must(t, err)
	first.stop()
	other, err := loopdev.Attach(c.file, loopdev.Options{})
	must(t, err)
	t.Cleanup(func() { must(t, other.Detach()) })
	first.config.Storage.Devices = append(first.config.Storage.Devices, other.Path)
	f, err := os.Open(other.Path)
	must(t, err)
	must(t, unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_RDLCK, Start: 1 << 60, Len: 1}))
	var ended atomic.Bool
	time.AfterFunc(5*time.Second, func() {
		ended.Store(true)
		_ = f.Close()
	})
	if first.start(); !ended.Load() {
		t.Error("the node is present while writes of before are under way")
	}
}
