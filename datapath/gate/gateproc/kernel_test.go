package gateproc

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/datapath/device/faultdisk"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/device/nbddev"
	"lunar/datapath/gate"
	"lunar/datapath/gate/copyserver"
	"lunar/datapath/gate/link"
	"lunar/datapath/gate/machine"
	"lunar/datapath/md"
	"lunar/internal/eventually"
)

var array = md.ArrayOf(volumeID)

// running is an array on the kernel's md and nbd. Node a coordinates it, and reaches b by TLS.
type running struct {
	*mirror
	a, b    *node
	legs    []nbddev.Leg
	sockets []*os.File
}

func assemble(t *testing.T, diskA, diskB string) *running {
	must(t, exec.Command("modprobe", "-a", "raid1", "nbd").Run())
	ca := newAuthority(t)
	r := &running{a: startNode(t, ca, "a"), b: startNode(t, ca, "b")}
	r.a.serveDisk(diskA)
	r.b.serveDisk(diskB)
	r.mirror = newMirror(r.a, term)
	t.Cleanup(func() {
		r.tearDown()
		for _, socket := range r.sockets {
			socket.Close()
		}
		must(t, array.Stop(context.Background()))
	})
	var members []md.Leg
	for slot, n := range []*node{r.a, r.b} {
		r.format(n.target(), slot)
		leg, socket, err := nbddev.Create(nbddev.Options{
			VolumeID: volumeID, Copy: n.name, Size: md.LegSize(diskSize), SectorSize: 512,
			MaxRequest: gate.MaxRequest, MaxDiscard: gate.MaxDiscard,
		})
		must(t, err)
		r.legs = append(r.legs, leg)
		r.sockets = append(r.sockets, socket)
		must(t, r.Attach(t.Context(), n.name, Leg{leg.Path(), socket, diskSize, true}))
		members = append(members, md.Leg{Path: leg.Path(), Remote: n == r.b})
	}
	must(t, array.Assemble(t.Context(), members...))
	return r
}

func inBackground(f func() error) <-chan error {
	result := make(chan error, 1)
	go func() { result <- f() }()
	return result
}

func (r *running) tearDown() {
	must(r.t, receive(r.t, "TearDown", inBackground(func() error { return TearDown([]*os.File{r.a.Handle()}, r.sockets, r.legs) })))
}

func filled(text string, size int) []byte {
	p := link.Aligned(size)
	copy(p, bytes.Repeat([]byte(text), size/len(text)))
	return p
}

func writeArray(data []byte, offset int64) <-chan error {
	return inBackground(func() error {
		f, err := os.OpenFile(array.Path(), os.O_WRONLY|unix.O_DIRECT, 0)
		if err != nil {
			return err
		}
		defer f.Close()
		_, err = f.WriteAt(data, offset)
		return err
	})
}

// counter returns the number after a name in a file of /proc.
func counter(t *testing.T, path, name string) int64 {
	text, err := os.ReadFile(path)
	must(t, err)
	_, rest, _ := strings.Cut(string(text), "\n"+name)
	n, err := strconv.ParseInt(strings.Fields(rest)[0], 10, 64)
	must(t, err)
	return n
}

func TestKernelTearDownWithHeldIO(t *testing.T) {
	loopdev.NeedsDirect(t)
	diskA, diskB := faultdisk.New(t), faultdisk.New(t)
	r := assemble(t, diskA.Path, diskB.Path)
	t.Cleanup(func() { diskA.Heal(t) })
	for _, path := range []string{r.legs[0].Path(), array.Path()} {
		_, err := r.a.OpenCopy(t.Context(), "other", "other", path)
		wantError(t, err, "part of a mirrored volume")
	}
	const flood = mib - block // within one chunk of the bitmap, so that the writes need no new bit
	must(t, receive(t, "a write", writeArray(filled("OLD.", block+flood), 0)))
	diskA.Set(t, faultdisk.Faults{HoldWrites: "HUNG"})
	held := []<-chan error{writeArray(filled("HUNG", block), 0)}
	eventually.True(t, "a write on the hung disk", func() bool { return diskA.Outcome(t).Matched > 0 })
	must(t, r.a.cmd.Process.Signal(unix.SIGSTOP))
	eventually.True(t, "the stop", func() bool { return threadsOf(t, r.a.cmd.Process.Pid)[0][0] == "T" })
	for offset := int64(gate.MaxRequest); offset < mib; offset += gate.MaxRequest {
		held = append(held, writeArray(filled("LATE", gate.MaxRequest/2), offset)) // md may serialize adjacent writes
	}
	eventually.True(t, "a full socket", func() bool {
		var queued int
		must(t, withDescriptor(r.sockets[0], func(fd int) (err error) {
			queued, err = unix.IoctlGetInt(fd, unix.SIOCINQ)
			return err
		}))
		return queued > gate.MaxRequest
	})
	if slices.ContainsFunc(held, func(c <-chan error) bool { return len(c) > 0 }) {
		t.Fatal("a write has ended")
	}

	r.tearDown()
	for _, write := range held {
		receive(t, "a held write", write)
	}
	must(t, array.Stop(t.Context()))
	successor := startNode(t, newAuthority(t), "a")
	reopen := func() error {
		_, err := successor.OpenCopy(t.Context(), volumeID, "copy-a", diskA.Path)
		return err
	}
	if err := reopen(); !errors.Is(err, copyserver.ErrClaimed) {
		t.Fatal("a disk with a write in flight is not claimed:", err)
	}
	diskA.Heal(t)
	eventually.NoError(t, "the release of the disk", reopen)
	for _, d := range []*faultdisk.Disk{diskA, diskB} {
		f, err := os.Open(d.File)
		must(t, err)
		defer f.Close()
		got := make([]byte, flood)
		if _, err := f.ReadAt(got, block); err != nil || !bytes.Equal(got, filled("OLD.", flood)) {
			t.Error("a held write has reached", d.Path, err)
		}
		if sb, err := md.ReadSuperblock(f, diskSize); err != nil || !sb.InSync {
			t.Errorf("%+v, %v", sb, err)
		}
	}
}

func checkProtections(t *testing.T, n *node) {
	if r := n.Report(); !r.Locked || !r.Flusher {
		t.Fatalf("%+v", r)
	}
	const flusher = 0x80000 | 0x100000 // PF_MEMALLOC_NOIO and PF_LOCAL_THROTTLE
	pid := n.cmd.Process.Pid
	for _, stat := range threadsOf(t, pid) {
		if flags, _ := strconv.Atoi(stat[6]); flags&flusher != flusher {
			t.Errorf("a thread has the flags %#x", flags)
		}
	}
	if counter(t, fmt.Sprintf("/proc/%d/status", pid), "VmLck:") == 0 {
		t.Error("no memory is locked")
	}
}

// liftDirtyLimits lets dirty pages fill all memory, so that reclaim has to wait for the array.
func liftDirtyLimits(t *testing.T) (restore func()) {
	defaults := map[string][]byte{}
	restore = func() {
		for path, old := range defaults {
			must(t, os.WriteFile(path, old, 0))
		}
	}
	t.Cleanup(restore)
	for _, path := range []string{"/proc/sys/vm/dirty_ratio", "/proc/sys/vm/dirty_background_ratio"} {
		old, err := os.ReadFile(path)
		must(t, err)
		defaults[path] = old
		must(t, os.WriteFile(path, []byte("100"), 0))
	}
	return restore
}

// exhaustMemory leaves about spare bytes.
func exhaustMemory(t *testing.T, spare int64) {
	fd, err := unix.MemfdCreate("ballast", unix.MFD_CLOEXEC)
	must(t, err)
	t.Cleanup(func() { unix.Close(fd) })
	for size := int64(0); ; {
		step := min(counter(t, "/proc/meminfo", "MemAvailable:")<<10-spare, 16*mib) &^ (block - 1)
		if step < mib {
			return
		}
		if size%(512*mib) == 0 {
			t.Logf("%d MiB are taken", size/mib)
		}
		if err := unix.Fallocate(fd, 0, size, step); !errors.Is(err, unix.EINTR) {
			must(t, err)
			size += step
		}
	}
}

func TestKernelBufferedWritesWithMemoryExhausted(t *testing.T) {
	loopdev.NeedsDirect(t)
	newDisk := func() string { return loopdev.Scratch(t, diskSize, loopdev.Options{}).Path }
	r := assemble(t, newDisk(), newDisk())
	if out, err := exec.Command("mkfs.xfs", "-q", "-K", array.Path()).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	root, err := loopdev.Mount(array.Path())
	must(t, err)
	defer root.Close()
	f, err := os.Create(fmt.Sprintf("/proc/self/fd/%d/file", root.Fd()))
	must(t, err)
	defer f.Close()
	defer func() {
		if t.Failed() {
			r.tearDown() // or the unmount would wait too
		}
	}()

	const spare, half = 24 * mib, 40
	content := func(i int) []byte { return filled(fmt.Sprintf("%8d", i), mib) }
	write := func(first int) <-chan error {
		return inBackground(func() error {
			for i := first; i < first+half; i++ {
				if _, err := f.Write(content(i)); err != nil {
					return err
				}
			}
			return nil
		})
	}
	t.Log("XFS is mounted") // a machine that is out of memory may not report more
	restoreDirtyLimits := liftDirtyLimits(t)
	exhaustMemory(t, spare)
	t.Log("memory is exhausted")
	scanned := counter(t, "/proc/vmstat", "pgscan_kswapd ")
	must(t, receive(t, "writes to both copies", write(0)))
	if counter(t, "/proc/vmstat", "pgscan_kswapd ") == scanned {
		t.Error("memory was not exhausted")
	}
	t.Log("both copies were written")
	r.wantRecord(false, "a", "b")
	checkProtections(t, r.a)
	checkProtections(t, r.b)

	// A drop needs this process, whose code must be paged in. Only the kernel's dirty limits leave room for that.
	restoreDirtyLimits()
	must(t, receive(t, "the first sync", inBackground(f.Sync)))
	// A stopped process keeps its memory, so the drop has to be recorded without it.
	must(t, r.b.cmd.Process.Signal(unix.SIGSTOP))
	must(t, receive(t, "writes beside a drop", write(half)))
	must(t, receive(t, "the sync", inBackground(f.Sync)))
	r.awaitGate("b", machine.Failed)
	r.wantRecord(false, "a")
	must(t, unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED))
	got := make([]byte, mib)
	for i := range 2 * half {
		if _, err := f.ReadAt(got, int64(i)*mib); err != nil || !bytes.Equal(got, content(i)) {
			t.Fatalf("MiB %d differs: %v", i, err)
		}
	}
}
