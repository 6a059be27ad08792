package replication

import (
	"cmp"
	"fmt"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/bars"
)

// qemuInitiator is the name under which qemu-img and qemu-io log in.
const qemuInitiator = "iqn.2008-11.org.linux-kvm"

// disk is an image that is LUN 0 of a target of its own, and a file with what it must hold.
type disk struct {
	path   string // in the volume
	target string
	file   string
}

func (s *site) newFile() string {
	s.t.Helper()
	f, err := os.CreateTemp(s.lab.Dir, "*.raw")
	s.check(err)
	s.check(f.Close())
	return f.Name()
}

// createDisk makes an image, with further flags of lunarctl, and maps it.
func (s *site) createDisk(name string, size int64, flags ...string) *disk {
	s.t.Helper()
	target := lab.InitiatorPrefix + s.name + "-" + strings.ReplaceAll(name, "/", "-")
	d := &disk{path: name, target: target, file: s.newFile()}
	s.check(os.Truncate(d.file, size))
	s.ctl("image create %s/%s --size %d %s", volume, name, size, strings.Join(flags, " "))
	s.ctl("target create %s", target)
	s.ctl("target allow %s all", target) // earlier releases lack --allow
	s.check(lab.MapAsLUN0(s.ctx, s.node().API, target, volume+"/"+name))
	return d
}

// copyOf returns the disk as it is now, which later writes leave alone.
func (s *site) copyOf(d *disk) *disk {
	s.t.Helper()
	c := &disk{path: d.path, target: d.target, file: s.newFile()}
	_, err := lab.Run(s.ctx, "cp", "--sparse=always", d.file, c.file)
	s.check(err)
	return c
}

// lun waits until a LUN is online, and returns it with its URL.
func (s *site) lun(target string, number int) (lun api.LUN, url string) {
	s.t.Helper()
	n := s.node()
	s.await(func() error {
		all, err := n.API.Targets(s.ctx)
		for _, t := range all {
			if t.Name == target && number < len(t.LUNs) && t.LUNs[number].State == api.LUNOnline {
				lun = t.LUNs[number]
				return nil
			}
		}
		return cmp.Or(err, fmt.Errorf("LUN %d of %s is not online: %+v", number, target, all))
	})
	return lun, fmt.Sprintf("iscsi://%s/%s/%d", n.Portal(), target, lun.Number)
}

// change runs commands of qemu-io on a disk and on its file.
func (s *site) change(d *disk, commands ...string) {
	s.t.Helper()
	_, url := s.lun(d.target, 0)
	for _, where := range []string{url, d.file} {
		_, err := lab.QemuIO(s.ctx, where, commands...)
		s.check(err)
	}
}

// write puts new random data, which cannot be compressed, at each offset.
func (s *site) write(d *disk, length int, offsets ...int64) {
	s.t.Helper()
	var commands []string
	for _, offset := range offsets {
		data := s.newFile()
		defer os.Remove(data)
		s.check(os.WriteFile(data, labtest.RandomBytes(length), 0o600))
		commands = append(commands, fmt.Sprintf("write -s %s %d %d", data, offset, length))
	}
	s.change(d, commands...)
}

// compare compares a LUN with a disk's file, and returns the LUN.
func (s *site) compare(d *disk, target string, number int) api.LUN {
	s.t.Helper()
	lun, url := s.lun(target, number)
	info, err := os.Stat(d.file)
	s.check(err)
	if lun.Size != info.Size() {
		s.t.Fatalf("%s: %s has %d bytes, not %d", s.name, lun.Image, lun.Size, info.Size())
	}
	if err := lab.Equal(s.ctx, d.file, url); err != nil {
		s.t.Fatalf("%s: %s differs: %v", s.name, lun.Image, err)
	}
	return lun
}

// serves fails unless the site's hosts find these disks at their targets.
func (s *site) serves(disks ...*disk) {
	s.t.Helper()
	for _, d := range disks {
		s.compare(d, d.target, 0)
	}
}

// holds fails unless a point of a replica has exactly these disks. The point "" is the newest.
// It returns the LUNs that their clones had.
func (s *site) holds(name, point string, disks ...*disk) (clones []api.LUN) {
	s.t.Helper()
	if point != "" {
		point = "--point " + point
	}
	began := time.Now()
	test := ask[api.ReplicaTest](s, "replica test %s %s --allow %s --no-chap", name, point, qemuInitiator)
	bars.AtMost(s.t, "a test of a replica", time.Since(began), 10*time.Second)
	if len(test.Images) != len(disks) {
		s.t.Fatalf("%s: point %s has %v, not %d images", s.name, test.Point, test.Images, len(disks))
	}
	for _, d := range disks {
		number := slices.IndexFunc(test.Images, func(image string) bool { return path.Base(image) == path.Base(d.path) })
		if number < 0 {
			s.t.Fatalf("%s: point %s has %v, and not %s", s.name, test.Point, test.Images, d.path)
		}
		clones = append(clones, s.compare(d, test.Target, int(test.LUNs[number].Number)))
	}
	s.ctl("replica test %s --end --force", name)
	return clones
}

// hasImages fails unless the volume lists exactly these images.
func (s *site) hasImages(paths ...string) {
	s.t.Helper()
	all, err := s.node().API.Images(s.ctx, volume)
	s.check(err)
	var found []string
	for _, im := range all {
		found = append(found, im.Path)
	}
	if !slices.Equal(slices.Sorted(slices.Values(found)), slices.Sorted(slices.Values(paths))) {
		s.t.Fatalf("%s has the images %v, not %v", s.name, found, paths)
	}
}

// sentAtMost fails if more than 1.1 times the changed bytes have travelled for a point.
func (s *site) sentAtMost(p api.ReplicaPoint, changed int64) {
	s.t.Helper()
	s.t.Logf("%s: %d bytes were changed, %d sent", s.name, changed, p.Sent)
	if p.Sent > changed*11/10 {
		s.t.Errorf("that is too much: %+v", p)
	}
}
