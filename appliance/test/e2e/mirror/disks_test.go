package mirror

import (
	"bytes"
	"errors"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/vdisk"
)

// This file has the steps of TestFaults that concern a disk.

// failDisk demands that hosts see no error through either node, and that the disk is used again once it works.
func (s *testCluster) failDisk(n *lab.ClusterNode) {
	const small = lab.ClusterVolume + "/small.img" // a coordinator without its copy hands the volume over after 10 s
	other := s.Others(n)[0]
	s.Ctl("image create %s --size 1MiB", small)
	s.survive("the failure of the disk of "+n.Name, lostServerBar, s.Nodes, func() {
		s.diskOf(n).Fail(true)
		s.awaitStruckOut(other, n)
	})
	_, err := n.Ctl(s.Ctx, "volume", "repair", lab.ClusterVolume, "--no-check", "--defragment", small)
	s.Check(err) // also on a coordinator that serves from the other copy
	s.awaitCopy(other, n, api.CopyFailed)
	s.awaitWrites(s.Nodes...)
	s.Ctl("image delete %s --force", small)
	s.diskOf(n).Fail(false)
}

// failDiskWithoutDatabase leaves a failed copy current, because nobody can record its failure. So no write may be
// acknowledged that this copy lacks.
func (s *testCluster) failDiskWithoutDatabase(n *lab.ClusterNode) {
	for _, o := range s.Nodes {
		s.Harmed[o] = true
		s.Check(o.CutDatabase(s.Ctx))
	}
	s.diskOf(n).Fail(true)
	time.Sleep(2 * s.lease)
	s.Check(s.hosts.ledger().CheckDisk(s.diskOf(n)))
	for _, o := range s.Nodes {
		s.Check(o.ReconnectDatabase(s.Ctx))
	}
	s.Await("writes without the failed disk", func() error {
		s.StartExited()
		if c, err := s.Others(n)[0].Copy(s.Ctx, n); err != nil || c.Complete {
			return errors.Join(err, errors.New("its copy is still current"))
		}
		return nil
	})
	s.awaitWrites(s.Others(n)...)
	s.diskOf(n).Fail(false)
}

// failBothDisks has no copy to go on with. Hosts must wait until the disks work again, and see no error.
func (s *testCluster) failBothDisks() {
	for _, d := range s.Copies {
		s.Harmed[d.Node] = true
		d.Fail(true)
	}
	time.Sleep(2 * s.lease)
	for _, d := range s.Copies {
		d.Fail(false)
	}
}

// slowDiskDown must not cost the copy its state. Each write waits twice, for itself and for a flush.
func (s *testCluster) slowDiskDown(n *lab.ClusterNode) {
	s.keepingBothCurrent(func() {
		s.diskOf(n).Slow(500 * time.Millisecond)
		defer s.diskOf(n).Slow(0)
		s.bulk(s.primary(), "write", 0x42, 4*mib)
	})
}

func (s *testCluster) hangDisk(n *lab.ClusterNode) {
	defer s.diskOf(n).Pause(false)
	s.survive("a hang of the disk of "+n.Name, lostServerBar, s.Nodes, func() {
		s.diskOf(n).Pause(true)
		s.awaitStruckOut(s.Others(n)[0], n)
	})
}

// overtakeWrite lets a disk hold a write back, while newer data for that place is acknowledged without the disk. A
// resync that did not wait for the held write would be overwritten by it.
func (s *testCluster) overtakeWrite(n *lab.ClusterNode, meanwhile func()) {
	const (
		older, newer = 0x43, 0x44
		length       = 64 << 10
		stall        = 25 * time.Second
	)
	other, began := s.Others(n)[0], make(chan struct{})
	s.diskOf(n).Stall(vdisk.Stall{For: stall, Containing: bytes.Repeat([]byte{older}, 512), Began: began})
	s.bulk(other, "write", older, length)
	lands := time.Now().Add(stall)
	s.AwaitClosed("the write to reach the disk", began)
	s.bulk(other, "write", newer, length)
	meanwhile()
	time.Sleep(time.Until(lands))
	s.awaitWhole()
	if s.primary() != n {
		s.Check(s.Move(s.Ctx, n))
	}
	s.bulk(n, "read", newer, length)
}

func (s *testCluster) landWriteLate(n *lab.ClusterNode) { s.overtakeWrite(n, func() {}) }

// landWriteOfKilledDaemon has a new lunard that must wait for a write of its predecessor's gate process.
func (s *testCluster) landWriteOfKilledDaemon(n *lab.ClusterNode) {
	s.overtakeWrite(n, func() {
		s.kill(n)
		s.StartNodes(n)
	})
}

// trim returns when a discard of the trim hangs in a node's disk. The result of the trim arrives later.
func (s *testCluster) trim(slow *lab.ClusterNode, stall time.Duration) <-chan error {
	primary, began, result := s.primary(), make(chan struct{}), make(chan error, 1)
	isDiscard := func(io vdisk.IO) bool { return !io.Flush && io.Length == 0 }
	s.diskOf(slow).Stall(vdisk.Stall{For: stall, Match: isDiscard, Began: began})
	go func() {
		_, err := primary.Ctl(s.Ctx, "volume", "repair", lab.ClusterVolume, "--no-check", "--trim")
		result <- err
	}()
	s.AwaitClosed("a discard", began)
	return result
}

// slowDiscard is much longer than a write may take.
const slowDiscard = 20 * time.Second

// avoidAllocations stops the hosts that unmap and refill blocks. On any disk, XFS makes an allocation wait for the
// discard of the free space that it needs, and the image holds up all its I/O meanwhile.
func (s *testCluster) avoidAllocations() (undo func()) {
	s.hosts.stop()
	s.hosts.omitHoles = true
	s.hosts.start(s.Ctx)
	s.awaitWrites(s.Nodes...)
	return func() { s.hosts.omitHoles = false }
}

// trimSlowly must neither hold up other writes nor cost the copy its state.
func (s *testCluster) trimSlowly(n *lab.ClusterNode) {
	defer s.avoidAllocations()()
	s.keepingBothCurrent(func() {
		s.pause("a slow trim on "+n.Name, trimBar, s.Nodes, func() { s.Check(<-s.trim(n, slowDiscard)) })
	})
}

// powerOffDuringTrim shows that a discard's long timeout does not hide the loss of a server.
func (s *testCluster) powerOffDuringTrim() {
	secondary := s.secondary()
	result := s.trim(secondary, slowDiscard)
	s.powerOffSecondary()
	s.Check(<-result)
}

// renameDisk gives the copy's old name to an empty disk, which must stay empty.
func (s *testCluster) renameDisk(n *lab.ClusterNode) {
	own, spare := n.Disks[0], n.Disks[1]
	s.powerOff(n)
	s.awaitStruckOut(s.Others(n)[0], n)
	n.SwapDiskNames(own, spare)
	s.awaitWhole()
	s.move()
	if written := spare.Written(); written > 0 {
		s.T.Errorf("%d bytes were written to the disk that has the copy's old name", written)
	}
}
