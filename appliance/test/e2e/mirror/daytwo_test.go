package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/datapath/md"
)

// The spare disks of each node, by their index in Disks.
const (
	largerDisk  = 1
	disk4K      = 2
	smallDisk   = 3
	largestDisk = 4
)

// threeServers have spare disks. The third server has no copy at first.
func threeServers() lab.ClusterConfig {
	return lab.ClusterConfig{
		OtherSize: diskSize,
		Spares: []lab.DiskConfig{
			{Size: diskSize + 64*mib}, {Size: diskSize, SectorSize: 4096}, {Size: diskSize - 64*mib},
			{Size: diskSize + 128*mib},
		},
	}
}

// TestDayTwo has the operator's work.
func TestDayTwo(t *testing.T) {
	skipUnlessLong(t)
	s := newTestCluster(t, threeServers(), 30*time.Minute)
	s.serve()
	s.run(
		step{"refusals", (*testCluster).refuseBadDisks},
		step{"kernels", (*testCluster).refuseUnusableKernels},
		step{"commands", (*testCluster).runManualCommands},
		step{"move", (*testCluster).move},
		step{"primary-off", (*testCluster).powerOffPrimary},
		step{"third-off", (*testCluster).powerOffThird},
		step{"secondary-returns", func(s *testCluster) { s.sendOnlyChanges(0x71, s.secondary()) }},
		step{"primary-returns", func(s *testCluster) { s.sendOnlyChanges(0x73, s.primary()) }},
		step{"snapshot", (*testCluster).snapshotAndClone},
		step{"backup", (*testCluster).backUpAndRestore},
		step{"image-move", (*testCluster).moveImageToSANAndBack},
		step{"stall", (*testCluster).stallBesideSAN},
		step{"verify", (*testCluster).verifyCopies},
		step{"replace-disk", (*testCluster).replaceDisk},
		step{"replace-server", (*testCluster).replaceServer},
		step{"grow", (*testCluster).grow},
		step{"replace-working", (*testCluster).replaceWorkingDisk},
		step{"eject", (*testCluster).ejectAndAdd},
		step{"eject-mounted", (*testCluster).ejectAndMount},
		step{"eject-stale", (*testCluster).ejectBesideStaleCopy},
		step{"other-disks", (*testCluster).mirrorOtherDisks})
	s.ejectAndCheck()
}

// TestTwoVoters shows that two servers without a witness get no mirror.
func TestTwoVoters(t *testing.T) {
	skipUnlessLong(t)
	s := newTestCluster(t, lab.ClusterConfig{Nodes: 2}, 5*time.Minute)
	s.refuseMirror("two voters", "witness", s.Copies...)
}

// checksum returns a hash of the disks' content.
func (s *testCluster) checksum(disks ...*lab.LocalDisk) string {
	s.T.Helper()
	hash := crc32.NewIEEE()
	for _, d := range disks {
		_, err := io.Copy(hash, io.NewSectionReader(d.File, 0, 2*diskSize))
		s.Check(err)
	}
	return string(hash.Sum(nil))
}

// refusedUnwritten demands a refusal that leaves the disks as they were.
func (s *testCluster) refusedUnwritten(
	what, pattern string, disks []*lab.LocalDisk, request func() (api.Volume, error),
) {
	s.T.Helper()
	before := s.checksum(disks...)
	_, err := request()
	s.refused(what, err, pattern)
	if s.checksum(disks...) != before {
		s.T.Errorf("%s: a disk was written before the refusal", what)
	}
}

func (s *testCluster) refuseMirror(what, pattern string, disks ...*lab.LocalDisk) {
	s.T.Helper()
	s.refusedUnwritten(what, pattern, disks, func() (api.Volume, error) {
		return s.Nodes[0].API.AddVolume(s.Ctx, api.AddVolume{Name: "New", Format: "xfs", Mirror: lab.MirrorDisks(disks...)})
	})
}

func (s *testCluster) refuseBadDisks() {
	a, b := s.Nodes[0].Disks, s.Nodes[1].Disks
	s.refuseMirror("different sector sizes", "sector", a[largerDisk], b[disk4K])
	s.refuseMirror("two disks of one node", "node", a[largerDisk], a[smallDisk])
	_, err := s.Nodes[1].Run(s.Ctx, "mkfs.ext4", "-q", b[smallDisk].Path)
	s.Check(err)
	s.refuseMirror("a disk with data", "ext4", a[smallDisk], b[smallDisk])
	_, err = s.Nodes[0].API.AddVolume(s.Ctx, api.AddVolume{
		Name: "New", Format: "xfs", Force: true, Mirror: lab.MirrorDisks(a[largerDisk], b[0]),
	})
	s.refused("a disk of another mirror", err, lab.ClusterVolume+"|in use")
}

// refuseUnusableKernels uses the third server, which has no copy.
func (s *testCluster) refuseUnusableKernels() {
	third := s.third()
	shell := func(script string) {
		_, err := third.Host.Shell(s.Ctx, script)
		s.Check(err)
	}
	disks := []*lab.LocalDisk{third.Disks[largerDisk], s.primary().Disks[largerDisk]}
	for _, module := range []string{"raid1", "nbd"} {
		shell(fmt.Sprintf(`modprobe -r %[1]s; mount -t tmpfs hidden-module "$(dirname "$(modinfo -n %[1]s)")"`, module))
		s.refuseMirror("a kernel without "+module, "module "+module, disks...)
		shell("umount hidden-module")
	}
}

func (s *testCluster) third() *lab.ClusterNode {
	for _, n := range s.Nodes {
		if n != s.Copies[0].Node && n != s.Copies[1].Node {
			return n
		}
	}
	return nil
}

func (s *testCluster) powerOffThird() {
	third := s.third()
	s.refused("a move to a node without a copy", s.Move(s.Ctx, third), "copy")
	s.keepingBothCurrent(func() {
		s.pause("power-off of the server without a copy", lostServerBar, s.Others(third), func() { s.powerOff(third) })
	})
}

// Of the data, a returning node may receive the chunks of 4 MiB that hold the changes or the file system's own blocks.
const (
	oldData       = 96 * mib
	changedData   = 8 * mib
	metadataSlack = 40 * mib
)

func (s *testCluster) sendOnlyChanges(pattern byte, n *lab.ClusterNode) {
	other := s.Others(n)[0]
	if other == s.third() {
		other = s.Others(n)[1]
	}
	s.stopAndVerify()
	s.bulk(s.primary(), "write", pattern, oldData)
	s.Await("md to clear its bitmap", func() error {
		dirty, err := md.ReadDirty(s.diskOf(n).File, diskSize)
		if err == nil && len(dirty) > 0 {
			err = fmt.Errorf("it has %v", dirty)
		}
		return err
	})
	s.powerOff(n)
	before := s.received(n)
	s.bulk(other, "write", pattern+1, changedData)
	s.awaitStruckOut(other, n)
	s.awaitWhole()
	got := s.received(n) - before
	s.Logf("%s has received %d KiB; %d KiB of %d KiB had changed", n.Name, got>>10, changedData>>10, oldData>>10)
	if got < changedData || got > changedData+metadataSlack {
		s.T.Errorf("%s has received %d bytes for a change of %d", n.Name, got, changedData)
	}
}

func (s *testCluster) primary() *lab.ClusterNode {
	primary, _ := s.roles()
	return primary
}

func (s *testCluster) secondary() *lab.ClusterNode {
	_, secondary := s.roles()
	return secondary
}

// snapshotAndClone takes a snapshot on one copy, and reads it on the other.
func (s *testCluster) snapshotAndClone() {
	const before, after = 0x75, 0x76
	primary, secondary := s.roles()
	s.stopAndVerify()
	s.bulk(primary, "write", before, changedData)
	_, err := secondary.API.CreateSnapshot(s.Ctx, api.CreateSnapshot{Images: []string{lab.ClusterImage}, Name: "s"})
	s.Check(err)
	s.bulk(secondary, "write", after, changedData)
	s.powerOff(primary)
	s.bulk(secondary, "read", after, changedData)
	s.awaitWhole()
	const clone, target = lab.ClusterVolume + "/clone.img", lab.ClusterTarget + "-clone"
	s.Check(primary.Script(s.Ctx, "image clone "+lab.ClusterImage+"@s "+clone))
	s.mapImage(clone, target)
	_, err = lab.QemuIO(s.Ctx, primary.URL(target), fmt.Sprintf("read -P %d %d %d", before, bulkAt, changedData))
	s.Check(err)
	s.Check(primary.API.DeleteTarget(s.Ctx, target, true))
}

// backUpAndRestore gives both commands to the server without a copy, and moves the volume in between.
func (s *testCluster) backUpAndRestore() {
	const saved, later = 0x77, 0x78
	folder := filepath.Join(filepath.Dir(s.Nodes[0].ConfigPath), "backups")
	s.Check(os.Mkdir(folder, 0o700))
	s.stopAndVerify()
	s.bulk(s.third(), "write", saved, changedData)
	s.Check(s.third().Script(s.Ctx, "backup run "+lab.ClusterVolume+" --to "+folder))
	s.bulk(s.third(), "write", later, changedData)
	s.Check(s.Move(s.Ctx, s.secondary()))
	const restored, target = lab.ClusterVolume + "/restored.img", lab.ClusterTarget + "-restored"
	s.Check(s.third().Script(s.Ctx, "backup restore "+lab.ClusterImage+" --from "+folder+" --as "+restored))
	s.mapImage(restored, target)
	_, err := lab.QemuIO(s.Ctx, s.third().URL(target), fmt.Sprintf("read -P %d %d %d", saved, bulkAt, changedData))
	s.Check(err)
	s.Check(s.third().API.DeleteTarget(s.Ctx, target, true))
	s.Check(s.third().Script(s.Ctx, "image delete "+restored+" --force"))
}

func (s *testCluster) addSANVolume(n *lab.ClusterNode) {
	_, err := n.API.AddVolume(s.Ctx, api.AddVolume{
		Device: n.OtherPath.Path, Name: lab.OtherVolume, Format: "xfs", Force: true, AllowUnfenced: true,
	})
	s.Check(err)
}

// stallBesideSAN lets both disks of the mirror hang under writes. The coordinator must go on serving another volume.
func (s *testCluster) stallBesideSAN() {
	const target = lab.ClusterTarget + "-san"
	primary := s.primary()
	s.addSANVolume(primary)
	s.Check(s.Export(s.Ctx, lab.OtherVolume+"/beside.img", target, 8*mib))
	s.bulk(primary, "write", 0x7a, changedData)
	for _, d := range s.Copies {
		d.Pause(true)
	}
	overwritten := make(chan error, 1)
	go func() { // md makes the submitter of the second write wait for the first
		overwrite := fmt.Sprintf("aio_write -P 0x7b %d 4k", bulkAt)
		_, err := lab.QemuIO(s.Ctx, primary.URL(lab.ClusterTarget), overwrite, overwrite, "aio_flush")
		overwritten <- err
	}()
	time.Sleep(time.Second)
	ctx, cancel := context.WithTimeout(s.Ctx, 2*lostServerBar)
	defer cancel()
	_, err := lab.QemuIO(ctx, primary.URL(target), "write -P 9 0 1M", "flush", "read -P 9 0 1M")
	for _, d := range s.Copies {
		d.Pause(false)
	}
	s.Check(errors.Join(err, <-overwritten))
	s.Check(primary.API.DeleteTarget(s.Ctx, target, true))
	s.Check(primary.API.EjectVolume(s.Ctx, lab.OtherVolume))
}

func (s *testCluster) moveImageToSANAndBack() {
	first := s.Nodes[0]
	s.addSANVolume(first)
	for _, way := range [][2]string{{lab.ClusterVolume, lab.OtherVolume}, {lab.OtherVolume, lab.ClusterVolume}} {
		_, err := first.Ctl(s.Ctx, "image", "move", way[0]+"/disk.img", way[1])
		s.Check(err)
		_, err = first.API.Image(s.Ctx, way[1]+"/disk.img")
		s.Check(err)
		s.awaitWrites(s.Nodes...)
	}
	s.Check(first.API.EjectVolume(s.Ctx, lab.OtherVolume))
}

// verifyCopies compares copies under writes, which must not count as differences.
func (s *testCluster) verifyCopies() {
	if different := s.verification(); different != 0 {
		s.T.Errorf("the verification of equal copies reports %d different bytes", different)
	}
}

func (s *testCluster) verification() (different int64) {
	s.T.Helper()
	client, asked := s.third().API, time.Now()
	v, err := client.VerifyMirror(s.Ctx, lab.ClusterVolume)
	s.Check(err)
	requested := v.Mirror.Verification.Requested
	s.Await("the verification", func() error {
		v, err := client.Volume(s.Ctx, lab.ClusterVolume)
		if err != nil {
			return err
		}
		last := v.Mirror.Verification
		if last == nil || !last.Requested.Equal(requested) || last.Finished.IsZero() {
			return fmt.Errorf("%+v", last)
		}
		different = last.Different
		return nil
	})
	s.Logf("verified within %v: %d bytes differ", since(asked), different)
	return different
}

// replaceCopy removes a node's copy, checks refusals, and adds another disk.
func (s *testCluster) replaceCopy(old *lab.ClusterNode, next *lab.LocalDisk) {
	client := s.third().API
	add := func(d *lab.LocalDisk) (api.Volume, error) {
		return client.AddMirrorCopy(s.Ctx, lab.ClusterVolume, api.AddMirrorCopy{MirrorDisk: lab.MirrorDisks(d)[0]})
	}
	s.pause("the removal of a copy", plannedBar, s.Others(old), func() {
		_, err := client.RemoveMirrorCopy(s.Ctx, lab.ClusterVolume, old.Name)
		s.Check(err)
	})
	_, err := client.RemoveMirrorCopy(s.Ctx, lab.ClusterVolume, s.primary().Name)
	s.refused("the removal of the last copy", err, "copy")
	for pattern, i := range map[string]int{"sector": disk4K, "room": smallDisk} {
		disks := next.Node.Disks[i : i+1]
		s.refusedUnwritten("an unsuitable disk", pattern, disks, func() (api.Volume, error) { return add(disks[0]) })
	}
	_, err = add(next)
	s.Check(err)
	s.NoteReplacement(s.diskOf(old), next)
}

// replaceWorkingDisk adds a third copy before it removes the coordinator's, so that two copies stay current.
func (s *testCluster) replaceWorkingDisk() {
	const name = lab.ClusterVolume
	old, other := s.roles()
	next := s.third().Disks[largestDisk]
	client := other.API
	add := func(d *lab.LocalDisk) (api.Volume, error) {
		return client.AddMirrorCopy(s.Ctx, name, api.AddMirrorCopy{MirrorDisk: lab.MirrorDisks(d)[0]})
	}
	second := old.Disks[largestDisk]
	s.refusedUnwritten("a second disk of one node", "already has a copy", []*lab.LocalDisk{second},
		func() (api.Volume, error) { return add(second) })

	s.Check(other.Script(s.Ctx, "volume mirror limit "+name+" 1MiB"))
	_, err := add(next)
	s.Check(err)
	s.awaitCopy(other, next.Node, api.CopyResyncing)
	_, err = client.RemoveMirrorCopy(s.Ctx, name, old.Name)
	s.refused("a removal during the new copy's resync", err, "only one current copy")
	s.Check(other.Script(s.Ctx, "volume mirror limit "+name+" default"))
	s.Await("the new copy", func() error {
		s.Check(s.CheckCurrent(s.Ctx))
		c, err := next.Node.Copy(s.Ctx, next.Node)
		if err == nil && c.State != api.CopyCurrent {
			err = fmt.Errorf("%+v", c)
		}
		return err
	})
	s.NoteReplacement(s.diskOf(old), next)
	s.keepingBothCurrent(func() {
		s.pause("the removal of the coordinator's copy", plannedBar, s.Nodes, func() {
			_, err := client.RemoveMirrorCopy(s.Ctx, name, old.Name)
			s.Check(err)
		})
	})
}

// replaceDisk exchanges a failed disk for a larger one, and then serves from that.
func (s *testCluster) replaceDisk() {
	primary, secondary := s.roles()
	s.diskOf(secondary).Fail(true)
	s.awaitCopy(primary, secondary, api.CopyFailed)
	s.replaceCopy(secondary, secondary.Disks[largerDisk])
	s.awaitWhole()
	s.move()
}

// replaceServer gives the copy of a server that is down to the third. The old server returns without a copy.
func (s *testCluster) replaceServer() {
	_, old := s.makeStale()
	s.replaceCopy(old, s.third().Disks[largerDisk])
	s.awaitWhole()
	s.move()
}

// grow needs the larger disks that the replacements have brought.
func (s *testCluster) grow() {
	client := s.third().API
	before, err := client.Volume(s.Ctx, lab.ClusterVolume)
	s.Check(err)
	s.pause("growth", plannedBar, s.Nodes, func() {
		_, err := client.GrowVolume(s.Ctx, lab.ClusterVolume)
		s.Check(err)
	})
	s.awaitWhole()
	s.powerOffPrimary()
	s.awaitWhole()
	for _, n := range s.Nodes {
		after, err := n.API.Volume(s.Ctx, lab.ClusterVolume)
		s.Check(err)
		if after.Size-before.Size < 60*mib {
			s.T.Errorf("%s reports %d bytes after the growth, and there were %d", n.Name, after.Size, before.Size)
		}
	}
}

// bystander returns the server without a copy, if there is one.
func (s *testCluster) bystander() *lab.ClusterNode { return cmp.Or(s.third(), s.Nodes[0]) }

func (s *testCluster) unmapAndEject() {
	s.stopAndVerify()
	s.Check(s.bystander().API.DeleteTarget(s.Ctx, lab.ClusterTarget, true))
	s.Check(s.bystander().API.EjectVolume(s.Ctx, lab.ClusterVolume))
}

func (s *testCluster) ejectAndAdd() {
	s.unmapAndEject()
	s.Check(s.CheckFileSystem(s.Ctx))
	for _, d := range s.Copies {
		s.refusedUnwritten("one bare copy", "mirror", s.Copies, func() (api.Volume, error) {
			return d.Node.API.AddVolume(s.Ctx, api.AddVolume{Device: d.Path, AllowUnfenced: true})
		})
	}
	s.keepingBothCurrent(s.addAgain)
}

func (s *testCluster) refuseAddAgain(what, pattern string, force bool) {
	s.T.Helper()
	request := s.AddVolumeRequest()
	request.Force = force
	s.refusedUnwritten(what, pattern, s.Copies, func() (api.Volume, error) {
		return s.bystander().API.AddVolume(s.Ctx, request)
	})
}

// ejectAndMount changes one bare copy, and then follows the advice of the refusal.
func (s *testCluster) ejectAndMount() {
	s.unmapAndEject()
	changed := s.Copies[0]
	const write = `at=$(mktemp -d); mount -t xfs $1 $at; echo >$at/note; umount $at`
	_, err := changed.Node.Host.Shell(s.Ctx, write, changed.Path)
	s.Check(err)
	s.refuseAddAgain("a copy that was mounted", "mounted since the eject", true)
	_, err = changed.Node.Run(s.Ctx, "wipefs", "--all", changed.Path)
	s.Check(err)
	s.refuseAddAgain("an erased copy", "holds one copy", false)
	s.addAgainWith(true)
}

func (s *testCluster) ejectBesideStaleCopy() {
	const pattern = 0x79
	current, stale := s.roles()
	s.Check(stale.CutMirrorLink(s.Ctx))
	s.awaitStruckOut(current, stale)
	s.bulk(current, "write", pattern, changedData)
	s.unmapAndEject()
	s.Check(stale.RestoreMirrorLink(s.Ctx))
	s.refuseAddAgain("a stale copy", stale.Name+`:\S+ was stale`, false)
	s.addAgainWith(true)
	s.bulk(stale, "read", pattern, changedData)
}

// addAgain adds the volume from its two copies, through the node that has none.
func (s *testCluster) addAgain() { s.addAgainWith(false) }

// addAgainWith is addAgain, which with force overwrites a stale or erased copy.
func (s *testCluster) addAgainWith(force bool) {
	request := s.AddVolumeRequest()
	request.Force = force
	_, err := s.bystander().API.AddVolume(s.Ctx, request)
	s.Check(err)
	s.mapImage(lab.ClusterImage, lab.ClusterTarget)
	s.stopAndVerify(s.Nodes...)
}

// mapImage creates a target for an image, and waits until all nodes have it.
func (s *testCluster) mapImage(image, target string) {
	client := s.Nodes[0].API
	_, err := client.CreateTargetFor(s.Ctx, target, api.AllInitiators)
	s.Check(err)
	_, err = client.Map(s.Ctx, target, api.Map{Image: image})
	s.Check(err)
	for _, n := range s.Nodes {
		s.Check(n.AwaitLUN(s.Ctx, target))
	}
}

// mirrorOtherDisks runs a second mirror beside the first, on disks with sectors of 4 KiB.
func (s *testCluster) mirrorOtherDisks() {
	const name, target = "Large-Sectors", lab.ClusterTarget + "-4k"
	a, b := s.Nodes[0], s.Nodes[2]
	_, err := a.API.AddVolume(s.Ctx, api.AddVolume{
		Name: name, Format: "xfs", Mirror: lab.MirrorDisks(a.Disks[disk4K], b.Disks[disk4K]),
	})
	s.Check(err)
	s.Check(s.Export(s.Ctx, name+"/disk.img", target, 8*mib))
	for i, n := range s.Nodes {
		_, err := lab.QemuIO(s.Ctx, n.URL(target), fmt.Sprintf("write -P 9 %dM 1M", i), fmt.Sprintf("read -P 9 0 %dM", i+1))
		s.Check(err)
		v, err := n.API.Volume(s.Ctx, name)
		s.Check(err)
		if v.SectorSize != 4096 {
			s.T.Errorf("%s reports sectors of %d bytes", n.Name, v.SectorSize)
		}
	}
}
