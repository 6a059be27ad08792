package front

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/datapath/device"
	"lunar/datapath/device/loopdev"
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

// startWrite returns once a write waits in the kernel. The channel gets its result.
func startWrite(t *testing.T, d *device.Device, off int64) <-chan error {
	thread := make(chan int, 1)
	result := make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		thread <- unix.Gettid()
		result <- write(d, off)
	}()
	id := <-thread
	eventually.True(t, "a waiting write", func() bool {
		return strings.Contains(threadStatus(int64(id)), "State:\tD") || len(result) > 0
	})
	return result
}

func threadStatus(id int64) string {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/self/task/%d/status", id))
	return string(status)
}

func noRelease() error { return nil }

func TestFrontLeadsToItsBackendOnlyWhileOpen(t *testing.T) {
	loopdev.NeedsDirect(t)
	for _, flushless := range []bool{false, true} {
		t.Run(fmt.Sprint("flushless=", flushless), func(t *testing.T) {
			disk := newDisk(t)
			b := backendOf(t, disk)
			b.Flushless = flushless
			f, d := newFront(t, "v", diskSize/4)
			must(t, f.Grow(diskSize/2))
			must(t, f.Reload(b))
			if write(d, 0) == nil {
				t.Error("a closed front took a write")
			}

			must(t, f.Open(b))
			must(t, f.Grow(diskSize))
			must(t, f.Grow(diskSize/4))
			must(t, write(d, diskSize-4096))
			if s, err := f.State(); !s.Open || s.Flushless != flushless || !written(t, disk, diskSize-4096) {
				t.Errorf("the state is %+v, or the disk lacks the write: %v", s, err)
			}
			if found, below, _ := Of(d.Fd()); found != f || !slices.Equal(below, []string{filepath.Base(disk.Path)}) {
				t.Errorf("Of: %v above %v", found, below)
			}

			must(t, f.Close(t.Context(), noRelease))
			if _, below, isFront := Of(d.Fd()); !isFront || len(below) > 0 || write(d, 0) == nil {
				t.Errorf("a closed front holds %v, or took a write", below)
			}
			if _, _, isFront := Of(disk.Fd()); isFront {
				t.Error("a disk counts as a front")
			}
		})
	}
}

func TestSignalsDoNotReopenAClosingFront(t *testing.T) {
	loopdev.NeedsDirect(t)
	disk := newDisk(t)
	stalled, below := newFront(t, "below", diskSize)
	must(t, stalled.Open(backendOf(t, disk)))
	f, d := newFront(t, "v", diskSize)
	must(t, f.Open(backendOf(t, below)))
	run(t, "dmsetup", "suspend", "--noudevsync", "--nolockfs", stalled.WWID())
	inFlight := startWrite(t, d, 0)
	c := f.beginClosing()
	eventually.True(t, "the hold", c.holdsNewIO)
	held := startWrite(t, d, 4096)
	signal.Notify(make(chan os.Signal, 1), unix.SIGUSR1)
	defer signal.Reset(unix.SIGUSR1)
	must(t, unix.Tgkill(os.Getpid(), int(c.thread.Load()), unix.SIGUSR1))
	eventually.True(t, "the hold", c.holdsNewIO)
	// Whether a delivered signal lets the write through depends on a race within the kernel.
	if strings.Contains(threadStatus(c.thread.Load()), "SigPnd:\t0000000000000000") {
		t.Error("the signal interrupted the closing")
	}
	if err := f.Open(backendOf(t, below)); !errors.Is(err, errClosing) {
		t.Errorf("Open during the closing: %v", err)
	}
	must(t, f.Close(t.Context(), stalled.device().Activate))
	must(t, <-inFlight)
	if err := <-held; err == nil || written(t, disk, 4096) {
		t.Errorf("a held write reached the disk: %v", err)
	}
}
