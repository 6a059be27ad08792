package proxmox

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"lunar/appliance/test/lab"
)

const (
	blockSize  = 4096
	guestKiB   = 64 << 10 // a guestWriter needs longer to fill it than a test may take
	writePause = 200 * time.Millisecond
)

func imageOf(disk string) string { return volume + "/" + strings.Replace(disk, ":", "/", 1) + ".raw" }

// newGuest configures a virtual machine with a new disk on this node, and returns the disk.
func (n pveNode) newGuest(vmid int) string {
	n.t.Helper()
	disk := n.call("vdisk_alloc", "san", vmid, "raw", nil, guestKiB)
	n.configure(vmid, disk)
	return disk
}

func (n pveNode) configure(vmid int, disk string) {
	n.t.Helper()
	n.sh(fmt.Sprintf("echo 'virtio0: %s' >/etc/pve/local/qemu-server/%d.conf", disk, vmid))
}

// startGuest stands in for `qm start`, and leaves the files by which qm knows a running machine.
func (n pveNode) startGuest(vmid int, disk string) qemuMachine {
	n.t.Helper()
	files := fmt.Sprint("/var/run/qemu-server/", vmid)
	n.sh("touch " + files + ".cleanup")
	return n.startQEMU(disk, "-S", "-pidfile", files+".pid", "-qmp", "unix:"+files+".qmp,server=on,wait=off")
}

// content returns a disk's data as Lunar has it.
func (s *testSite) content(disk string) []byte {
	s.t.Helper()
	file := s.lab.Path("content.raw")
	defer os.Remove(file)
	_, err := s.node.Ctl(s.ctx, "image", "export", imageOf(disk), file)
	check(s.t, err)
	data, err := os.ReadFile(file)
	check(s.t, err)
	return data
}

// wantBlock checks that the i-th block of data is filled with a byte.
func (s *testSite) wantBlock(data []byte, i, pattern int) {
	s.t.Helper()
	if block := data[i*blockSize:][:blockSize]; bytes.Count(block, []byte{byte(pattern)}) != blockSize {
		s.t.Fatalf("block %d begins with %v, and should be all %d", i, block[:8], pattern)
	}
}

// guestWriter writes a machine's blocks one after the other, each once. So a write that has failed
// or is lost shows in the end.
type guestWriter struct {
	site    *testSite
	disk    string
	written atomic.Int64
	stop    atomic.Bool
	ended   chan struct{}
	// These are valid once it has ended.
	err     error
	longest time.Duration
}

func patternOf(block int) int { return 1 + block%255 }

// keepWriting starts a guestWriter, which has the machine's monitor until verify.
func (s *testSite) keepWriting(m qemuMachine, disk string) *guestWriter {
	w := &guestWriter{site: s, disk: disk, ended: make(chan struct{})}
	go func() {
		defer close(w.ended)
		for i := 0; !w.stop.Load(); i++ {
			began := time.Now()
			if w.err = m.diskIO(fmt.Sprintf("write -q -f -P %d %d 4k", patternOf(i), i*blockSize)); w.err != nil {
				return
			}
			w.longest = max(w.longest, time.Since(began))
			w.written.Add(1)
			time.Sleep(writePause)
		}
	}()
	s.t.Cleanup(func() {
		m.conn.Close()
		<-w.ended
	})
	w.awaitProgress()
	return w
}

// awaitProgress waits for writes that begin after the call.
func (w *guestWriter) awaitProgress() {
	w.site.t.Helper()
	goal := w.written.Load() + 5
	check(w.site.t, lab.Poll(5*time.Minute, func() error {
		select {
		case <-w.ended:
			w.site.t.Fatalf("the guest writes no more: %v", w.err)
		default:
		}
		if w.written.Load() < goal {
			return errors.New("the guest's write hangs")
		}
		return nil
	}))
}

// verify ends the writer, and checks that Lunar has all of its blocks.
func (w *guestWriter) verify() {
	s := w.site
	s.t.Helper()
	w.awaitProgress()
	w.stop.Store(true)
	<-w.ended
	check(s.t, w.err)
	data := s.content(w.disk)
	for i := range int(w.written.Load()) {
		s.wantBlock(data, i, patternOf(i))
	}
	s.t.Logf("%d writes, the longest %v", w.written.Load(), w.longest.Round(time.Millisecond))
}

// freeAll removes the storage's disks.
func (n pveNode) freeAll() {
	n.t.Helper()
	for _, disk := range strings.Fields(n.sh("pvesm list san | awk 'NR > 1 { print $1 }'")) {
		n.call("vdisk_free", disk)
	}
}
