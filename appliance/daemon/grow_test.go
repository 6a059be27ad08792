package daemon

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/datapath/device/loopdev"
	"lunar/internal/eventually"
)

func (b *testNode) expectGrowth(before, after int64) {
	b.t.Helper()
	if got, err := b.client.GrowVolume(b.t.Context(), "Volume1"); err != nil || got.Before != before || got.After != after {
		b.t.Fatalf("%+v, %v; want from %d to %d", got, err, before, after)
	}
}

// whileWriting calls do while an initiator writes to LUN 0 and verifies each round in the next.
func (b *testNode) whileWriting(do func()) {
	var rounds atomic.Int64
	var stop atomic.Bool
	var writer sync.WaitGroup
	must(b.t, qemuIO(b.t, b.portal(), "", "write -P 0 0 1M"))
	defer writer.Wait()
	defer stop.Store(true)
	writer.Go(func() {
		for i := byte(0); !stop.Load() && !b.t.Failed(); i++ {
			round := fmt.Sprintf("read -P %d 0 1M", i) + strings.Repeat(fmt.Sprintf(",write -P %d 0 1M,read -P %[1]d 0 1M", i+1), 8)
			if err := qemuIO(b.t, b.portal(), "", strings.Split(round, ",")...); err != nil {
				b.t.Error(err)
			}
			rounds.Add(1)
		}
	})
	progress := func() {
		was := rounds.Load()
		eventually.True(b.t, "the writer goes on", func() bool { return rounds.Load() > was+1 || b.t.Failed() })
	}
	progress()
	do()
	progress()
}

func TestGrowXFS(t *testing.T)  { testGrow(t, "xfs", "xfs_repair", "-n") }
func TestGrowExt4(t *testing.T) { testGrow(t, "ext4", "e2fsck", "-fn") }

func testGrow(t *testing.T, fs, fsck, readOnly string) {
	loop := loopdev.Scratch(t, 2<<30, loopdev.Options{})
	must(t, loop.Limit(384<<20))
	b := newTestNode(t)
	c, ctx := b.start(), t.Context()
	b.exportImageOn(loop.Path, fs)
	b.expectGrowth(384<<20, 384<<20)
	must(t, loop.Limit(768<<20+8192)) // the remainder is too small for a group
	if has, _ := unix.PrctlRetInt(unix.PR_CAPBSET_READ, unix.CAP_SYS_RESOURCE, 0, 0, 0); has != 1 && fs == "ext4" {
		_, err := c.GrowVolume(ctx, "Volume1")
		apitest.WantRefusal(t, err, api.Refused, "node n1", "CAP_SYS_RESOURCE")
		t.Skip("needs CAP_SYS_RESOURCE: make suite NAME=san runs it")
	}
	b.whileWriting(func() {
		b.expectGrowth(384<<20, 768<<20)
		for range 20 { // no hold outlives its command
			b.expectGrowth(768<<20, 768<<20)
		}
		must(t, loop.Limit(0))
		b.expectGrowth(768<<20, 2<<30)
	})
	_, err := c.CreateImage(ctx, api.CreateImage{Image: "Volume1/large.img", Size: 1536 << 20, Thick: true})
	must(t, err)
	awaitLogout(t, c)
	must(t, c.DeleteTarget(ctx, iqn, true))
	_, err = c.CreateTargetFor(ctx, iqn, api.AllInitiators)
	must(t, err)
	_, err = c.Map(ctx, iqn, api.Map{Image: "Volume1/large.img", LUN: new(uint16(0)), Reuse: true})
	must(t, err)
	var writes, reads []string // at least half of them lie in the new space
	for i := range 24 {
		place := fmt.Sprintf(" -P %d %dM 64k", i+1, 64*i)
		writes, reads = append(writes, "write"+place), append(reads, "read"+place)
	}
	must(t, qemuIO(t, b.portal(), "", append(writes, reads...)...))
	b.stop()
	if out, err := exec.Command(fsck, readOnly, loop.Path).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
}

func TestGrowOnSeveralNodes(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	c := newTestCluster(t, 2)
	ctx, one, two := t.Context(), c.all[0].client, c.all[1].client
	c.exportImage(t)
	_, err := one.MoveVolume(ctx, "Volume1", "n1")
	must(t, err)
	must(t, os.Truncate(c.file, 2<<30))
	must(t, c.loops[0].Grow())
	_, err = two.GrowVolume(ctx, "Volume1")
	apitest.WantRefusal(t, err, api.Refused, "node n2 sees 1GiB", "rescan")
	must(t, c.loops[1].Grow())
	c.all[1].whileWriting(func() { c.all[1].expectGrowth(1<<30, 2<<30) })

	// n2 misses the next growth, and attaches with the old size.
	must(t, two.OfflineVolume(ctx, "Volume1", true))
	must(t, os.Truncate(c.file, 3<<30))
	must(t, c.loops[0].Grow())
	c.all[1].expectGrowth(2<<30, 3<<30)
	_, err = two.OnlineVolume(ctx, "Volume1")
	must(t, err)
	eventually.True(t, "n2 has no path, and says why", func() bool {
		v, _ := two.Volume(ctx, "Volume1")
		n, err := one.Node(ctx, "n2")
		return err == nil && len(n.Volumes) == 1 && !n.Volumes[0].Path && strings.Contains(v.Reason, "has grown to 3GiB")
	})
	_, err = one.MoveVolume(ctx, "Volume1", "n2")
	apitest.WantRefusal(t, err, api.Unavailable, "n2")
	c.awaitServed(t)
	must(t, qemuIO(t, c.all[1].portal(), "", "write -P 5 8M 1M"))
	must(t, c.loops[1].Grow())
	eventually.True(t, "n2 takes over", func() bool { _, err := one.MoveVolume(ctx, "Volume1", "n2"); return err == nil })
	must(t, qemuIO(t, c.all[1].portal(), "", "read -P 5 8M 1M"))

	_, err = two.BeginBackup(ctx, api.BeginBackup{Volume: "Volume1"})
	must(t, err)
	_, err = one.GrowVolume(ctx, "Volume1")
	must(t, err)
	must(t, two.EndBackup(ctx, "Volume1"))
}

func TestGrowWaitsOutAHandover(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	c := newTestCluster(t, 2)
	ctx, one := t.Context(), c.all[0]
	c.exportImage(t)
	_, err := one.client.MoveVolume(ctx, "Volume1", "n1")
	must(t, err)
	v, err := one.daemon.parts.volumes.ByName("Volume1")
	must(t, err)
	_, term := one.daemon.parts.failover.PartsUntil(v)
	moved := make(chan error, 1)
	go func() {
		_, err := one.client.MoveVolume(ctx, "Volume1", "n2")
		moved <- err
	}()
	eventually.True(t, "the handover begins", func() bool { return term.Err() != nil })
	one.expectGrowth(1<<30, 1<<30)
	must(t, <-moved)
}
