package mirror

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/lab/vdisk"
)

const (
	sectorSize = 512
	blockSize  = 4096
	// filler is the pattern of the MiB around a marked sector.
	filler = 0xf1
)

// TestSectors has disks that lose or change single sectors.
func TestSectors(t *testing.T) {
	skipUnlessLong(t)
	c := twoServers()
	c.Spares = []lab.DiskConfig{{Size: diskSize}}
	s := newTestCluster(t, c, 20*time.Minute)
	s.serve()
	s.run(
		step{"each-disk", (*testCluster).repairEachDisk},
		step{"differences", (*testCluster).findDifferences},
		step{"last-copy", (*testCluster).loseSectorOfLastCopy})
	s.ejectAndCheck()
}

// markedSector is a sector of the image whose pattern occurs nowhere else, so that a test finds it on the disks.
type markedSector struct {
	pattern byte
	area    int64 // the offset of the MiB around it
	block   int64 // the offset of its block, which it begins
}

func (m markedSector) content() []byte { return bytes.Repeat([]byte{m.pattern}, sectorSize) }

func (m markedSector) command(verb string) string {
	return fmt.Sprintf("%s -P %d %d %d", verb, m.pattern, m.block, sectorSize)
}

// place is how a problem names the sector's block.
func (m markedSector) place() string {
	return fmt.Sprintf("image disk.img (4KiB at byte %d)", m.block)
}

func (s *testCluster) imageIO(through *lab.ClusterNode, commands ...string) error {
	_, err := lab.QemuIO(s.Ctx, through.URL(lab.ClusterTarget), commands...)
	return err
}

// markSector writes the nth marked sector.
func (s *testCluster) markSector(n int) markedSector {
	s.T.Helper()
	m := markedSector{pattern: byte(0xa0 + n), area: bulkAt + int64(n)*mib}
	m.block = m.area + 75*blockSize
	s.Check(s.imageIO(s.Nodes[0], fmt.Sprintf("write -P %d %d %d", filler, m.area, mib), m.command("write")))
	return m
}

func (s *testCluster) spoil(n *lab.ClusterNode, m markedSector) {
	s.diskOf(n).SetBadSector(&vdisk.BadSector{Content: m.content()})
}

// awaitMirror waits until a node's view of the mirror meets a condition.
func (s *testCluster) awaitMirror(asked *lab.ClusterNode, what string, is func(*api.Mirror) bool) (m *api.Mirror) {
	s.T.Helper()
	s.Await(what, func() error {
		v, err := asked.API.Volume(s.Ctx, lab.ClusterVolume)
		if m = v.Mirror; err == nil && !is(m) {
			err = fmt.Errorf("%+v, verification %+v", m, m.Verification)
		}
		return err
	})
	return m
}

// verifyWhile runs a verification, and calls meanwhile after its request.
func (s *testCluster) verifyWhile(meanwhile func()) *api.Mirror {
	s.T.Helper()
	began := time.Now()
	v, err := s.Nodes[0].API.VerifyMirror(s.Ctx, lab.ClusterVolume)
	s.Check(err)
	meanwhile()
	m := s.awaitMirror(s.Nodes[0], "the verification", func(m *api.Mirror) bool {
		return m.Verification.Requested.Equal(v.Mirror.Verification.Requested) && !m.Verification.Finished.IsZero()
	})
	s.Logf("verified within %v: %+v, %+v", since(began), m.Verification, m.Damage)
	return m
}

// awaitProblems waits until a node reports one problem of a kind for each text, and no other.
func (s *testCluster) awaitProblems(asked *lab.ClusterNode, kind string, texts ...string) {
	s.T.Helper()
	s.Await(fmt.Sprintf("the problems %s with %q", kind, texts), func() error {
		status, err := asked.API.Status(s.Ctx)
		if err != nil {
			return err
		}
		found := slices.DeleteFunc(slices.Clone(status.Problems), func(p api.Problem) bool { return p.Kind != kind })
		isMissing := func(text string) bool {
			return !slices.ContainsFunc(found, func(p api.Problem) bool { return strings.Contains(p.Text, text) })
		}
		if len(found) != len(texts) || slices.ContainsFunc(texts, isMissing) {
			return fmt.Errorf("%s reports %+v", asked.Name, status.Problems)
		}
		for _, p := range found {
			s.Logf("%s: %s", p.Kind, p.Text)
		}
		return nil
	})
}

func diskText(d *lab.LocalDisk) string { return "disk " + d.Path + " of node " + d.Node.Name }

// repairEachDisk lets a host's read repair one sector, and a verification another on each disk.
func (s *testCluster) repairEachDisk() {
	primary, secondary := s.roles()
	read, first, second := s.markSector(0), s.markSector(1), s.markSector(2)
	s.keepingBothCurrent(func() {
		s.spoil(primary, read)
		s.Check(s.imageIO(secondary, read.command("read")))
		s.awaitProblems(secondary, "mirror-read-errors", diskText(s.diskOf(primary)))

		s.spoil(primary, first)
		s.spoil(secondary, second)
		m := s.verifyWhile(func() {})
		for _, bad := range []markedSector{first, second} {
			if !slices.ContainsFunc(m.Damage, func(d api.MirrorDamage) bool {
				return d.Kind == api.DamageRepaired && d.Image == "disk.img" && d.Offset <= bad.block &&
					bad.block < d.Offset+d.Length
			}) {
				s.T.Errorf("the repair at byte %d of the image is not reported", bad.block)
			}
		}
		if v := m.Verification; v.Different != 0 || v.Repaired == 0 || v.Repaired > 8*mib { // reads are merged
			s.T.Errorf("the verification reports %+v", v)
		}
		s.awaitProblems(secondary, "mirror-read-errors", diskText(s.diskOf(primary)), diskText(s.diskOf(secondary)))
		s.awaitProblems(secondary, "mirror-unreadable")

		if m = s.verifyWhile(func() {}); m.Verification.Repaired != 0 || len(m.Damage) > 0 {
			s.T.Errorf("the second verification reports %+v, %+v", m.Verification, m.Damage)
		}
		s.awaitProblems(secondary, "mirror-read-errors")
	})
	s.Check(s.imageIO(primary, read.command("read"), first.command("read"), second.command("read")))
}

// lastBlockWith returns the offset of the last block of a disk that begins with prefix.
func (s *testCluster) lastBlockWith(d *lab.LocalDisk, prefix []byte) int64 {
	s.T.Helper()
	d.Cache.Flush()
	size, err := d.DataSize()
	s.Check(err)
	found := make([]byte, len(prefix))
	for at := size - blockSize; at >= 0; at -= blockSize {
		_, err := d.File.ReadAt(found, at)
		if s.Check(err); bytes.Equal(found, prefix) {
			return at
		}
	}
	s.T.Fatalf("%s has no block that begins with %q", diskText(d), prefix)
	return 0
}

// overwrite changes a disk beneath the mirror.
func (s *testCluster) overwrite(d *lab.LocalDisk, offset int64, length int) (undo func()) {
	s.T.Helper()
	good := make([]byte, length)
	_, err := d.File.ReadAt(good, offset)
	s.Check(err)
	_, err = d.File.WriteAt(labtest.RandomBytes(length), offset)
	s.Check(err)
	return func() {
		_, err := d.File.WriteAt(good, offset)
		s.Check(err)
	}
}

// findDifferences changes free space, an image and metadata on one disk. A move interrupts the first verification.
func (s *testCluster) findDifferences() {
	primary, secondary := s.roles()
	changed := s.markSector(3)
	disk := s.diskOf(secondary)
	const freeAt, freeSize = diskSize - 24*mib, 16 << 20
	defer s.overwrite(disk, freeAt, freeSize)()
	undo := s.overwrite(disk, s.lastBlockWith(disk, changed.content())+100, 8)
	s.limitResync(primary, 32*mib)
	m := s.verifyWhile(func() {
		before := s.awaitMirror(secondary, "progress", func(m *api.Mirror) bool { return m.Verification.Percent >= 40 })
		s.Check(s.Move(s.Ctx, secondary))
		s.awaitMirror(secondary, "further progress", func(m *api.Mirror) bool {
			if v := m.Verification; v.Finished.IsZero() && v.Percent < before.Verification.Percent {
				s.T.Fatalf("the verification has begun again after the move: %+v", v)
			}
			return !m.Verification.Finished.IsZero()
		})
	})
	if m.Verification.Different != blockSize {
		s.T.Errorf("%d bytes differ, not one block", m.Verification.Different)
	}
	s.awaitProblems(primary, "mirror-differs", changed.place())
	undo()
	s.limitResync(primary, 0)

	disk = s.diskOf(primary) // which no longer coordinates, so XFS does not read it
	const referenceCounts = "R3FC"
	metadata := s.lastBlockWith(disk, []byte(referenceCounts))
	defer s.overwrite(disk, metadata+blockSize/2, 8)()
	want := []api.MirrorDamage{{Kind: api.DamageDifferent, Offset: metadata, Length: blockSize}}
	if m = s.verifyWhile(func() {}); !slices.Equal(m.Damage, want) {
		s.T.Errorf("the damage is %+v, want %+v", m.Damage, want)
	}
}

// loseSectorOfLastCopy replaces a disk while the remaining one has an unreadable sector.
func (s *testCluster) loseSectorOfLastCopy() {
	primary, secondary := s.roles()
	bad := s.markSector(4)
	_, err := primary.API.RemoveMirrorCopy(s.Ctx, lab.ClusterVolume, secondary.Name)
	s.Check(err)
	s.awaitProblems(primary, "mirror-one-copy", primary.Name)
	s.awaitWrites(s.Nodes...)
	s.spoil(primary, bad)
	if s.imageIO(secondary, fmt.Sprintf("read %d %d", bad.area, mib)) == nil {
		s.T.Fatal("a read across the unreadable sector has succeeded")
	}
	s.awaitProblems(secondary, "mirror-unreadable", bad.place())
	s.checkOnlyBlockFails(bad)

	s.Logf("the next term must find the sector without a host's read")
	s.Kill(primary)
	s.AwaitClosed("the end of lunard", primary.Exited())
	counted := s.awaitMirror(secondary, "the copy", func(*api.Mirror) bool { return true }).Copies[0].ReadErrors
	s.StartNodes(primary)
	s.awaitMirror(secondary, "a new read error", func(m *api.Mirror) bool { return m.Copies[0].ReadErrors > counted })
	s.awaitWrites(s.Nodes...)
	s.awaitProblems(primary, "mirror-unreadable", bad.place())

	spare := secondary.Disks[1]
	_, err = primary.API.AddMirrorCopy(s.Ctx, lab.ClusterVolume, api.AddMirrorCopy{MirrorDisk: lab.MirrorDisks(spare)[0]})
	s.Check(err)
	s.Copies[slices.Index(s.Copies, s.diskOf(secondary))] = spare
	s.awaitWhole()
	s.move()
	s.checkOnlyBlockFails(bad)
	s.awaitProblems(secondary, "mirror-unreadable", bad.place())
	if m := s.verifyWhile(func() {}); m.Verification.Different != 0 {
		s.T.Errorf("the garbage in the new copy counts as a difference: %+v", m.Damage)
	}

	s.Check(s.imageIO(primary, fmt.Sprintf("write -P %d %d %d", filler, bad.block, blockSize)))
	s.awaitProblems(primary, "mirror-unreadable")
	s.Check(s.imageIO(primary, fmt.Sprintf("read -P %d %d %d", filler, bad.area, mib)))
}

func (s *testCluster) checkOnlyBlockFails(bad markedSector) {
	s.T.Helper()
	after := bad.block + blockSize
	for _, n := range s.Nodes {
		began := time.Now()
		if s.imageIO(n, fmt.Sprintf("read %d %d", bad.block, sectorSize)) == nil {
			s.T.Fatalf("the unreadable sector was read through %s", n.Name)
		}
		s.Logf("the read through %s failed after %v", n.Name, since(began))
		s.Check(s.imageIO(n, fmt.Sprintf("read -P %d %d %d", filler, bad.area, bad.block-bad.area),
			fmt.Sprintf("read -P %d %d %d", filler, after, bad.area+mib-after)))
	}
	s.awaitWrites(s.Nodes...)
}
