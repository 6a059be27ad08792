package proxmox

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
)

const (
	incomplete = "is incomplete"
	localFile  = "/var/lib/vz/images/100/vm-100-disk-0.raw"
)

// localGuest configures machine 100 with 32 MiB of data in localFile.
func (n pveNode) localGuest() {
	n.sh("mkdir -p $(dirname " + localFile + "); head -c 32M /dev/urandom >" + localFile)
	n.configure(100, "local:100/vm-100-disk-0.raw")
}

// fill takes all but about so many bytes of the volume, and returns what gives them back.
func (s *testSite) fill(leave int64) (undo func()) {
	s.t.Helper()
	const image = volume + "/filler.img"
	check(s.t, lab.Poll(time.Minute, func() error { // others may take space meanwhile
		v, err := s.api.Volume(s.ctx, volume)
		if err == nil {
			_, err = s.api.CreateImage(s.ctx, api.CreateImage{Image: image, Size: (v.Free - leave) >> 20 << 20, Thick: true})
		}
		return err
	}))
	return func() { check(s.t, s.api.DeleteImage(s.ctx, image, true)) }
}

// testFullVolume copies a machine's disk onto a volume that cannot take it. qemu-img writes
// through the page cache, and exits with 0.
func testFullVolume(t *testing.T, a, _ pveNode) {
	s := a.testSite
	const (
		copied = "san:vm-100-disk-0"
		move   = "qm disk move 100 virtio0 san --delete"
		state  = "cat /etc/pve/local/qemu-server/*; sha256sum " + localFile
	)
	a.localGuest()
	before := a.sh(state)
	wantNoChange := func(undo func()) {
		t.Helper()
		equal(t, "the source", a.sh(state), before)
		a.sh(nothingLeft)
		undo()
		s.wantEmpty()
	}

	t.Log("the volume is too small from the start")
	undo := s.fill(12 << 20)
	a.fails(move, incomplete)
	wantNoChange(undo)

	t.Log("somebody else fills it during the copy")
	moved := make(chan error, 1)
	go func() {
		_, err := a.trySh(move + " --bwlimit 512")
		moved <- err
	}()
	a.await("sync /run/lunar-proxmox/san/devices/*")
	check(t, lab.Poll(5*time.Minute, func() error {
		a.sh("sync /run/lunar-proxmox/san/devices/*")
		image, err := s.api.Image(s.ctx, imageOf(copied))
		if err == nil && image.Allocated == 0 {
			err = errors.New("nothing is copied yet")
		}
		return err
	}))
	undo = s.fill(4 << 20)
	a.await("! sync /run/lunar-proxmox/san/devices/*")
	undo() // so the copy has a hole, and its last writes succeed
	wantError(t, <-moved, incomplete)
	wantNoChange(func() {})

	t.Log("there is room")
	a.sh(move + "; test ! -e " + localFile + "; grep " + copied + " /etc/pve/local/qemu-server/100.conf")
	if sum := fmt.Sprintf("%x", sha256.Sum256(s.content(copied))); !strings.Contains(before, sum) {
		t.Fatalf("the copy's sum is %s, and the source was\n%s", sum, before)
	}
	a.sh("qm destroy 100")
}

// testOtherCopies has the same fault in the other commands that fill a new disk.
func testOtherCopies(_ *testing.T, a, _ pveNode) {
	a.localGuest()
	defer a.fill(12 << 20)()
	a.fails("qm clone 100 101 --full --storage san", incomplete)
	a.fails("qm disk import 100 "+localFile+" san", incomplete)
	a.sh("test ! -e /etc/pve/local/qemu-server/101.conf; ! grep san: /etc/pve/local/qemu-server/100.conf")
}
