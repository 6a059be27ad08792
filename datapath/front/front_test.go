package front

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/datapath/device"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/device/mapper"
	"lunar/internal/eventually"
)

const diskSize = 4 << 20

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func run(t *testing.T, program string, args ...string) {
	t.Helper()
	if out, err := exec.Command(program, args...).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", program, err, out)
	}
}

func openDevice(t *testing.T, path string) *device.Device {
	t.Helper()
	d, err := device.Open(path)
	must(t, err)
	t.Cleanup(func() { d.Close() })
	_, err = d.Writer()
	must(t, err)
	return d
}

func newDisk(t *testing.T) *device.Device {
	return openDevice(t, loopdev.Scratch(t, diskSize, loopdev.Options{}).Path)
}

// newFront returns a closed front, and a device that has it open.
func newFront(t *testing.T, id string, size int64) (Front, *device.Device) {
	t.Helper()
	run(t, "modprobe", "dm_mod")
	f := Front{id}
	path, err := f.Create(size)
	must(t, err)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), eventually.Limit)
		defer cancel()
		must(t, f.Remove(ctx))
	})
	return f, openDevice(t, path)
}

func backendOf(t *testing.T, d *device.Device) Backend {
	var st unix.Stat_t
	must(t, unix.Fstat(d.Fd(), &st))
	return Backend{Number: st.Rdev}
}

func write(d *device.Device, off int64) error {
	block := device.AlignedBuffer(4096)
	block[0] = 1
	_, err := d.WriteAt(block, off)
	return err
}

func written(t *testing.T, d *device.Device, off int64) bool {
	block := device.AlignedBuffer(4096)
	_, err := d.ReadAt(block, off)
	must(t, err)
	return block[0] == 1
}

// onThread runs call on a thread of its own. The channel gets its result.
func onThread(call func() error) (thread int, result <-chan error) {
	started := make(chan int)
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		started <- unix.Gettid()
		done <- call()
	}()
	return <-started, done
}

// startWrite returns once a write waits in the kernel. The channel gets its result.
func startWrite(t *testing.T, d *device.Device, off int64) <-chan error {
	thread, result := onThread(func() error { return write(d, off) })
	eventually.True(t, "a waiting write", func() bool {
		return strings.Contains(threadFile(thread, "status"), "State:\tD") || len(result) > 0
	})
	return result
}

func threadFile(thread int, name string) string {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/self/task/%d/%s", thread, name))
	return string(text)
}

func TestFrontLeadsToItsBackendOnlyWhileOpen(t *testing.T) {
	loopdev.NeedsDirect(t)
	disk := newDisk(t)
	f, d := newFront(t, "v", diskSize/4)
	must(t, f.Grow(diskSize/2))
	if write(d, 0) == nil {
		t.Error("a closed front took a write")
	}

	must(t, f.Open(backendOf(t, disk)))
	must(t, f.Grow(diskSize))
	must(t, f.Grow(diskSize/4))
	must(t, write(d, diskSize-4096))
	if !written(t, disk, diskSize-4096) || disk.InUse() == nil {
		t.Error("the disk lacks the write, or is not held")
	}

	must(t, f.Close(t.Context()))
	if err := disk.InUse(); err != nil || write(d, 0) == nil {
		t.Errorf("a closed front took a write, or holds the disk: %v", err)
	}
}

func TestListOmitsOtherDevices(t *testing.T) {
	loopdev.NeedsDirect(t)
	f, _ := newFront(t, "v", diskSize)
	other := mapper.Device("other")
	_, err := other.Create()
	must(t, err)
	defer other.Remove()
	if found, err := List(); err != nil || !slices.Equal(found, []Front{f}) {
		t.Errorf("List: %v, %v", found, err)
	}
}

// stalledFront is an open front whose backend holds a write.
type stalledFront struct {
	Front
	dev, disk *device.Device
	backend   Backend
	inFlight  <-chan error
	resume    func() error
}

func newStalledFront(t *testing.T) stalledFront {
	s := stalledFront{disk: newDisk(t)}
	stalled, below := newFront(t, "below", diskSize)
	must(t, stalled.Open(backendOf(t, s.disk)))
	s.Front, s.dev = newFront(t, "v", diskSize)
	s.backend = backendOf(t, below)
	must(t, s.Open(s.backend))
	run(t, "dmsetup", "suspend", "--noudevsync", "--nolockfs", stalled.WWID())
	s.resume = stalled.device().Activate
	t.Cleanup(func() { must(t, s.resume()) })
	s.inFlight = startWrite(t, s.dev, 0)
	return s
}

func TestClosingOutlastsItsCaller(t *testing.T) {
	loopdev.NeedsDirect(t)
	s := newStalledFront(t)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := s.Close(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("Close above a stalled backend: %v", err)
	}
	if err := s.Open(s.backend); !errors.Is(err, errClosing) {
		t.Errorf("Open during the closing: %v", err)
	}
	must(t, s.resume())
	must(t, <-s.inFlight)
	eventually.True(t, "the end of the closing", func() bool { return !s.closing() })
	if write(s.dev, 0) == nil {
		t.Error("the front is still open")
	}
}

func TestSignalsDoNotReopenAClosingFront(t *testing.T) {
	loopdev.NeedsDirect(t)
	s := newStalledFront(t)
	thread, closed := onThread(s.switchToError)
	awaitHold := func() {
		eventually.True(t, "the hold", func() bool {
			return strings.Contains(threadFile(thread, "stack"), "dm_wait_for_completion") || len(closed) > 0
		})
	}
	awaitHold()
	held := startWrite(t, s.dev, 4096)
	signal.Notify(make(chan os.Signal, 1), unix.SIGUSR1)
	defer signal.Reset(unix.SIGUSR1)
	must(t, unix.Tgkill(os.Getpid(), thread, unix.SIGUSR1))
	awaitHold()
	// Whether a delivered signal lets the write through depends on a race within the kernel.
	if strings.Contains(threadFile(thread, "status"), "SigPnd:\t0000000000000000") {
		t.Error("the signal interrupted the closing")
	}
	must(t, s.resume())
	must(t, <-closed)
	must(t, <-s.inFlight)
	if err := <-held; err == nil || written(t, s.disk, 4096) {
		t.Errorf("a held write reached the disk: %v", err)
	}
}
