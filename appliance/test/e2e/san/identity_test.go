package san

import (
	"fmt"
	"strings"
	"testing"

	"lunar/appliance/api"
)

func (s *sanSite) expectRefusal(r api.AddVolume, words string) {
	s.t.Helper()
	if _, err := s.nodes[0].api.AddVolume(s.ctx, r); err == nil || !strings.Contains(err.Error(), words) {
		s.t.Fatalf("volume add %+v: %v, want %q", r, err, words)
	}
}

// TestLUNChanges changes a LUN on the array while a node has it mounted.
func TestLUNChanges(t *testing.T) {
	s := newSite(t)
	own, err := s.lab.Loop("own", 2*lunBytes)
	s.must(err)
	other, err := s.lab.Loop("other", 2*lunBytes)
	s.must(err)
	s.sh(fmt.Sprintf("mkfs.ext4 -q %s && modprobe target_core_iblock && dmsetup --noudevsync create backing --table '0 %d linear %s 0'",
		other.Path, lunBytes/512, own.Path))
	store, serial := s.mkdir(lioRoot+"/core/iblock_0/changing"), nextID()
	s.writeAttribute(store+"/control", "udev_path=/dev/"+s.sh("dmsetup info -c --noheadings -o blkdevname backing"))
	s.writeAttribute(store+"/enable", "1")
	s.writeAttribute(store+"/wwn/vpd_unit_serial", fmt.Sprintf("%08d", serial))
	p := s.newPath(lioLUN(store))
	reload := func(disk string, bytes int64) {
		s.sh(fmt.Sprintf("dmsetup reload backing --table '0 %d linear %s 0' && dmsetup --noudevsync resume backing", bytes/512, disk))
	}
	become := func(disk string, bytes int64) {
		reload(disk, bytes)
		s.writeAttribute(p.sys()+"/rescan", "1")
	}
	n := s.start("/dev/sd*")
	s.serve("one", p.dev, "xfs")
	w := s.startWriter(n, "one")
	s.step("it grows", func() {
		reload(own.Path, 2*lunBytes) // lunard has to rescan
		s.expectDoubled(n, "one")
	})
	s.finish()
	back := func() { s.awaitState(n, "one", api.Direct, ""); w.verify() }

	s.step("it shrinks, and grows back", func() {
		become(own.Path, lunBytes/2)
		s.awaitState(n, "one", "", "the LUN shrank")
		become(own.Path, 2*lunBytes)
		back()
	})
	s.step("it is another disk for a while", func() {
		become(other.Path, 2*lunBytes)
		s.awaitState(n, "one", api.StateAbsent, "refers to another LUN")
		become(own.Path, 2*lunBytes)
		back()
	})
	s.step("a second LUN has its identity", func() {
		twin, second := s.newPath(s.newLUN(serial)), s.newPath(lioLUN(store))
		s.expectRefusal(api.AddVolume{Device: twin.dev, Format: "xfs"}, "two LUNs have the same identity")
		m := s.newMultipath("0", twin, second)
		s.expectRefusal(api.AddVolume{Device: m.dev, Format: "xfs", Force: true}, "both paths of "+m.dev)
		second.delete()
		s.sh("rm " + second.link + " && dmsetup --noudevsync remove " + m.name)
	})
	s.step("it gets another identity", func() {
		s.sh("rm " + p.link)
		s.writeAttribute(store+"/wwn/vpd_unit_serial", fmt.Sprintf("%08d", nextID()))
		s.sh("ln -s " + store + " " + p.link)
		s.writeAttribute(p.sys()+"/rescan", "1")
		s.awaitState(n, "one", api.StateAbsent, "lunarctl volume add "+p.dev+" --name one")
		s.await("what that advises", func() error {
			_, err := n.api.AddVolume(s.ctx, api.AddVolume{Device: p.dev, Name: "one"})
			return err
		})
		back()
		s.startWriter(n, "one")
	})
	s.finish()
}

func (s *sanSite) expectDoubled(n *node, volume string) {
	s.t.Helper()
	if g, err := n.api.GrowVolume(s.ctx, volume); err != nil || g.Before != lunBytes || g.After != 2*lunBytes {
		s.t.Fatalf("volume grow: %+v, %v", g, err)
	}
}
