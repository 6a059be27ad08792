package mirror

import (
	"bytes"
	"fmt"
	"slices"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/vdisk"
)

// TestReplacement replaces disks within the two servers of the smallest cluster.
func TestReplacement(t *testing.T) {
	skipUnlessLong(t)
	c := twoServers()
	c.Spares = []lab.DiskConfig{{Size: diskSize}}
	s := newTestCluster(t, c, 20*time.Minute)
	s.serve()
	s.run(
		step{"cancel", onSecondary((*testCluster).cancelReplacement)},
		step{"primary", onPrimary((*testCluster).replaceBesideBadSector)},
		step{"other-server-lost", onSecondary((*testCluster).loseOtherServerWhileReplacing)},
		step{"hung", onSecondary((*testCluster).replaceHungDisk)})
	s.ejectAndCheck()
}

func (s *testCluster) spareOf(n *lab.ClusterNode) *lab.LocalDisk {
	return n.Disks[slices.IndexFunc(n.Disks, func(d *lab.LocalDisk) bool { return d != s.diskOf(n) })]
}

// beginReplacement returns when a node's other disk is being filled slowly.
func (s *testCluster) beginReplacement(n *lab.ClusterNode) {
	s.Check(n.Script(s.Ctx, "volume mirror limit "+lab.ClusterVolume+" 2MiB"))
	s.Check(n.Script(s.Ctx, fmt.Sprintf("volume mirror replace %s %s:%s --force", lab.ClusterVolume, n.Name, s.spareOf(n).Path)))
	s.awaitReplacement(n, func(r *api.MirrorCopy) bool { return r != nil && r.State == api.CopyResyncing })
}

func (s *testCluster) awaitReplacement(asked *lab.ClusterNode, is func(*api.MirrorCopy) bool) {
	s.T.Helper()
	s.Await("the replacement", func() error {
		v, err := asked.API.Volume(s.Ctx, lab.ClusterVolume)
		if err == nil && !is(v.Mirror.Replacement) {
			err = fmt.Errorf("the mirror has %s", v.Mirror.Text())
		}
		return err
	})
}

// finishReplacement returns when the node has released its old disk.
func (s *testCluster) finishReplacement(n *lab.ClusterNode) (old *lab.LocalDisk) {
	s.Check(n.Script(s.Ctx, "volume mirror limit "+lab.ClusterVolume+" default"))
	s.awaitReplacement(n, func(r *api.MirrorCopy) bool { return r == nil })
	old, next := s.diskOf(n), s.spareOf(n)
	s.NoteReplacement(old, next)
	if c := s.awaitCopy(n, n, api.CopyCurrent); c.Device != next.Path {
		s.T.Fatalf("the copy is on %s instead of %s", c.Device, next.Path)
	}
	return old
}

func (s *testCluster) awaitReleased(d *lab.LocalDisk) {
	s.T.Helper()
	s.Await("the release of "+d.Path, func() error {
		disks, err := d.Node.API.Disks(s.Ctx)
		isReleased := func(o api.Disk) bool { return o.Path == d.Path && o.State == api.DiskHasData }
		if err == nil && !slices.ContainsFunc(disks, isReleased) {
			err = fmt.Errorf("%+v", disks)
		}
		return err
	})
}

// cancelReplacement gives up a new disk that has failed. That must cost no copy.
func (s *testCluster) cancelReplacement(n *lab.ClusterNode) {
	const name = lab.ClusterVolume
	_, err := n.API.CancelMirrorReplacement(s.Ctx, name)
	s.refused("a cancellation without a replacement", err, "no disk")
	s.beginReplacement(n)
	_, err = n.API.RemoveMirrorCopy(s.Ctx, name, n.Name)
	s.refused("the removal of the old copy", err, "being replaced")
	s.pause("the failure of the new disk", lostServerBar, s.Nodes, func() {
		s.spareOf(n).Fail(true)
		s.awaitReplacement(n, func(r *api.MirrorCopy) bool { return r.State == api.CopyFailed })
	})
	s.Check(s.CheckCurrent(s.Ctx))
	s.Check(n.Script(s.Ctx, "volume mirror cancel-replace "+name))
	s.spareOf(n).Fail(false)
	s.awaitReleased(s.spareOf(n))
}

// replaceBesideBadSector has a sector that only the old disk can read, so the new disk must get it from there.
func (s *testCluster) replaceBesideBadSector(n *lab.ClusterNode) {
	const pattern = 0x7c
	other := s.Others(n)[0]
	s.bulk(n, "write", pattern, 4096)
	s.diskOf(other).SetBadSector(&vdisk.BadSector{Content: bytes.Repeat([]byte{pattern}, 512)})
	defer s.diskOf(other).SetBadSector(nil)
	assemblies := s.kernelCount(n, assembly)
	s.pause("the replacement of the coordinator's disk", plannedBar, s.Nodes, func() {
		s.beginReplacement(n)
		old := s.finishReplacement(n)
		s.awaitReleased(old)
		old.Fail(true)
		defer old.Fail(false)
		s.awaitWrites(s.Nodes...)
		s.bulk(n, "read", pattern, 4096)
	})
	s.Check(s.CheckCurrent(s.Ctx))
	if s.kernelCount(n, assembly) != assemblies {
		s.T.Error("the replacement has ended the term")
	}
}

// loseOtherServerWhileReplacing shows that the old disk keeps the volume redundant, and that the other copy does not
// have to wait for the replacement when it returns.
func (s *testCluster) loseOtherServerWhileReplacing(n *lab.ClusterNode) {
	other := s.Others(n)[0]
	s.beginReplacement(n)
	s.survive("power-off of the other server", lostServerBar, s.Others(other), func() { s.powerOff(other) })
	before := s.received(other)
	s.awaitWhole()
	s.awaitReplacement(n, func(r *api.MirrorCopy) bool { return r.State == api.CopyResyncing })
	if got := s.received(other) - before; got > diskSize/4 {
		s.T.Errorf("the other copy has received %d bytes", got)
	}
	s.awaitReleased(s.finishReplacement(n))
}

func (s *testCluster) replaceHungDisk(n *lab.ClusterNode) {
	old := s.diskOf(n)
	old.Pause(true)
	defer old.Pause(false)
	s.awaitStruckOut(s.Others(n)[0], n)
	s.beginReplacement(n)
	s.finishReplacement(n)
	s.Check(s.Move(s.Ctx, n))
	s.checkCurrentDisks(n)
}
