package cluster

import (
	"bytes"
	"fmt"
	"os"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/lab/vdisk"
	"lunar/appliance/test/load"
	"lunar/iscsi/scsi"
)

// What the block of a recall holds: first, by the write that is late, and by a write after the recall.
const firstData, lateData, laterData = 1, 2, 3

// recallCase is one block that a node is granted, and a change that has to take the grant back.
type recallCase struct {
	*testCluster
	holder, coordinator *lab.ClusterNode
	offset              int64
	session             *load.Session // at the holder
	disk                *load.Disk    // at the coordinator
}

// newRecallCase uses the i-th block of its kind.
func (b *testCluster) newRecallCase(i int) *recallCase {
	c := &recallCase{testCluster: b, coordinator: b.coordinator(), offset: int64(i+1) * 16 * mib}
	c.holder, c.disk = b.Others(c.coordinator)[i%2], b.diskAt(c.coordinator, "recaller")
	d := b.diskAt(c.holder, "holder")
	b.awaitGrant(c.holder, d, c.offset, filled(firstData))
	d.Close()
	var err error
	c.session, err = load.Login(b.ctx, c.holder.Portal(), lab.ClusterTarget,
		"iqn.2026-01.lunar.test:late", 1, testLimit)
	labtest.Check(b.t, err)
	b.t.Cleanup(c.session.Close)
	drainAttentions(b.t, c.session)
	return c
}

// beginLateWrite returns when the holder's disk has a write that it keeps for delay. ended waits until
// the write has reached the disk, and reports whether it was acknowledged.
func (c *recallCase) beginLateWrite(delay time.Duration) (ended func() bool) {
	began, answered := make(chan struct{}), make(chan bool, 1)
	isWrite := func(io vdisk.IO) bool { return io.Write }
	labtest.Check(c.t, c.holder.Stall(vdisk.Stall{For: delay, Match: isWrite, Began: began}))
	go func() { // ends with the session
		a, err := c.session.Do(load.Write(c.offset, load.Block, false), filled(lateData), 0)
		answered <- err == nil && a.Status == scsi.Good
	}()
	select {
	case <-began:
	case <-answered:
		c.t.Fatal("the write did not go to the holder's disk")
	}
	landed := time.After(delay + time.Second)
	return func() bool {
		<-landed
		return <-answered
	}
}

// unmapAndReuse frees the block, and makes first writes that are likely to get its place on the disk.
// verify checks that no late write has shown up in either.
func (c *recallCase) unmapAndReuse() (verify func()) {
	const reusers = 8
	cdb, list := load.Unmap(c.offset, load.Block)
	c.insist("UNMAP", func() error { _, err := c.disk.Do(c.ctx, load.Redirected, cdb, list, 0); return err })
	for i := range int64(reusers) {
		c.mustDo(c.disk, load.Write(c.offset+(1+i)*load.Block, load.Block, true), filled(laterData), 0)
	}
	return func() {
		c.expectEverywhere("an UNMAP", c.offset, append(filled(0), bytes.Repeat(filled(laterData), reusers)...))
	}
}

// snapshot takes one and reads the block in it. verify checks that it has not changed since.
func (c *recallCase) snapshot() (verify func(acknowledged bool)) {
	name := fmt.Sprint("at-", c.offset)
	c.insist("snapshot", func() error {
		request := api.CreateSnapshot{Images: []string{lab.ClusterImage}, Name: name}
		_, err := c.coordinator.API.CreateSnapshot(c.ctx, request)
		return err
	})
	taken := c.blockOfSnapshot(name, "-first")
	return func(acknowledged bool) {
		if now := c.blockOfSnapshot(name, "-second"); !bytes.Equal(now, taken) {
			c.t.Errorf("WRONG DATA: the snapshot held %x… and holds %x…", taken[:4], now[:4])
		}
		want := filled(lateData)
		if !acknowledged && bytes.Equal(taken, filled(firstData)) {
			want = taken
		}
		if !bytes.Equal(taken, want) && !bytes.Equal(taken, filled(firstData)) {
			c.t.Errorf("WRONG DATA: the snapshot holds %x…", taken[:4])
		}
		c.expectEverywhere("a snapshot", c.offset, want)
		labtest.Check(c.t, c.coordinator.API.DeleteSnapshot(c.ctx, lab.ClusterImage+"@"+name, true))
	}
}

func (c *recallCase) blockOfSnapshot(snapshot, cloneName string) []byte {
	clone, from := lab.ClusterVolume+"/"+snapshot+cloneName, lab.ClusterImage+"@"+snapshot
	_, err := c.coordinator.API.CreateImage(c.ctx, api.CreateImage{Image: clone, From: from})
	labtest.Check(c.t, err)
	block, err := c.coordinator.Run(c.ctx, "dd", "if=/ClusterStorage/"+clone, "bs=4096", "count=1",
		fmt.Sprint("skip=", c.offset/load.Block))
	labtest.Check(c.t, err)
	return []byte(block)
}

// insist repeats a change that may fail while it has to wait.
func (c *recallCase) insist(what string, change func() error) {
	began := time.Now()
	labtest.Check(c.t, lab.Poll(2*time.Minute, func() error {
		err := change()
		if err != nil {
			c.t.Logf("%s after %v: %v", what, time.Since(began).Round(time.Millisecond), err)
			time.Sleep(time.Second)
		}
		return err
	}))
	c.t.Logf("%s took %v", what, time.Since(began).Round(time.Millisecond))
}

func newRecallCluster(t *testing.T) *testCluster {
	b := newTestClusterOf(t, lab.ClusterConfig{
		OwnKernels: true, Lease: patientLease, Extra: "\n[namespace]\nmount = \"/ClusterStorage\"\n",
	}, 2*testLimit)
	b.awaitOwnMembers()
	return b
}

// TestSlowDiskInARecallOnOwnKernels lets a disk keep one direct write while its block is recalled.
func TestSlowDiskInARecallOnOwnKernels(t *testing.T) {
	delays := []time.Duration{3 * time.Second}
	if os.Getenv("LUNAR_LONG") != "" {
		delays = append(delays, 10*time.Second, 40*time.Second)
	}
	b := newRecallCluster(t)
	health := b.watchHealth()
	for i, delay := range delays {
		t.Log("the disk answers after", delay)
		c := b.newRecallCase(2 * i)
		ended := c.beginLateWrite(delay)
		verifyUnmap := c.unmapAndReuse()
		t.Log("acknowledged:", ended())
		verifyUnmap()
		health.expectOnly()

		c = b.newRecallCase(2*i + 1)
		ended = c.beginLateWrite(delay)
		verifySnapshot := c.snapshot()
		verifySnapshot(ended())
		health.expectOnly()
	}
	b.ejectAndCheck()
}

// TestStopInARecallOnOwnKernels stops a whole kernel while it owes the answer to a recall, and lets it
// go on: once within its lease, and once after it was fenced. There is no fence agent.
func TestStopInARecallOnOwnKernels(t *testing.T) {
	b := newRecallCluster(t)
	health := b.watchHealth()

	c := b.newRecallCase(0)
	ended := c.beginLateWrite(2 * time.Second) // keeps the recall open
	stops := time.AfterFunc(time.Second, c.holder.Suspend)
	goesOn := time.AfterFunc(2500*time.Millisecond, c.holder.Resume)
	t.Cleanup(func() { stops.Stop(); goesOn.Stop() })
	verify := c.unmapAndReuse()
	ended()
	verify()
	health.expectOnly()

	// The write waits in the holder's socket, and finds a grant in its memory when it goes on.
	c = b.newRecallCase(1)
	c.holder.Suspend()
	labtest.Check(t, c.session.Begin(load.Write(c.offset, load.Block, false), filled(lateData), 0))
	verify = c.unmapAndReuse()
	if len(b.fencings()) == 0 {
		t.Error("the UNMAP has ended while the holder, which was not fenced, had a grant")
	}
	c.session.Close()
	c.holder.Resume()
	health.expectOnly(c.holder)
	verify()
	b.ejectAndCheck()
}
