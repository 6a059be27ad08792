package coordinator_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator"
	"lunar/datapath/device"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
)

// failureLog records the calls of Options.Failed.
type failureLog struct {
	n    atomic.Int32
	last atomic.Value
}

func (f *failureLog) failed(err error) {
	f.last.Store(err)
	f.n.Add(1)
}

// twoPaths returns one file behind two loop devices: two nodes' paths to one LUN.
func twoPaths(t testing.TB, fs filesystem.Type) (a, b *loopdev.Loop) {
	t.Helper()
	a = loopdev.Scratch(t, 400*mib, loopdev.Options{})
	if err := filesystem.Format(ctx, openDevice(t, a.Path), filesystem.FormatOptions{FS: fs}); err != nil {
		t.Fatal(err)
	}
	b, err := loopdev.Attach(backingFile(t, a), loopdev.Options{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := b.Detach(); err != nil {
			t.Error(err)
		}
	})
	return a, b
}

// awaitUnmounted waits until the kernel has released the volume's device, so that a mount through another path is
// the only mount of the disk.
func (v *volume) awaitUnmounted(t testing.TB) {
	t.Helper()
	eventually.NoError(t, "the end of the old mount", v.dev.InUse)
}

func backingFile(t testing.TB, l *loopdev.Loop) string {
	t.Helper()
	b, err := os.ReadFile(filepath.Join("/sys/block", filepath.Base(l.Path), "loop/backing_file"))
	if err != nil {
		t.Fatal(err)
	}
	return string(bytes.TrimSpace(b))
}

// shutDown does what a guard process does with a descriptor of the mount.
func shutDown(t testing.TB, f *os.File) {
	t.Helper()
	flags := uint32(2) // no log flush
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), 0x8004587d, uintptr(unsafe.Pointer(&flags))); errno != 0 {
		t.Fatal(errno)
	}
}

// TestFailedTerm breaks the file system under every kind of call. The term must end once, and every
// call must report a stale epoch.
func TestFailedTerm(t *testing.T) { testFailedTerms(t, false) }

// TestNextTermBesideFailedMount checks that the next term has the data before the failed term has unmounted.
func TestNextTermBesideFailedMount(t *testing.T) {
	loopdev.NeedsDirect(t)
	testFailedTerms(t, true)
}

func testFailedTerms(t *testing.T, staysMounted bool) {
	for _, fs := range fileSystems {
		for _, cut := range []string{"shutdown", "path"} {
			t.Run(string(fs)+"/"+cut, func(t *testing.T) { testFailedTerm(t, fs, cut, staysMounted) })
		}
	}
}

func testFailedTerm(t *testing.T, fs filesystem.Type, cut string, staysMounted bool) {
	calls := map[string]func(v *volume, o *attachedImage) error{
		"read":      func(v *volume, o *attachedImage) error { return v.Read(ctx, o.call, make([]byte, 4096), 0) },
		"overwrite": func(v *volume, o *attachedImage) error { return v.Write(ctx, o.call, make([]byte, 4096), 0, false) },
		"allocate":  func(v *volume, o *attachedImage) error { return v.Write(ctx, o.call, make([]byte, 4096), 2*mib, false) },
		"unmap": func(v *volume, o *attachedImage) error { // durable after a flush: until then it may live in memory alone
			if err := v.Unmap(ctx, o.call, []layout.Range{{Len: 4096}}); err != nil {
				return err
			}
			return v.Flush(ctx, o.call)
		},
		"compare": func(v *volume, o *attachedImage) error {
			_, err := v.CompareAndWrite(ctx, o.call, pattern(4096, 1), make([]byte, 4096), 0, false)
			return err
		},
		"create": func(v *volume, _ *attachedImage) error {
			return v.Create(ctx, v.meta(), "c", protocol.CreateOptions{Size: mib})
		},
		"delete": func(v *volume, _ *attachedImage) error { return v.Delete(ctx, v.meta(), "b") },
		"resize": func(v *volume, _ *attachedImage) error { return v.Resize(ctx, v.meta(), "a", 8*mib, false) },
	}
	for name, call := range calls {
		if cut == "path" && (name == "delete" || name == "resize" || fs == filesystem.Ext4 && name != "overwrite" && name != "allocate") {
			continue // the same way
		}
		if staysMounted && name != "allocate" {
			continue // TestFailedTerm covers the other calls
		}
		var f failureLog
		a, b := twoPaths(t, fs)
		v := mountWith(t, openDevice(t, a.Path), coordinator.Options{Epoch: 1, Members: []protocol.NodeID{"n1"}, Failed: f.failed})
		if err := v.Acknowledge(ctx, "n1", 1); err != nil {
			t.Fatal(err)
		}
		o := v.image(t, "a", 4*mib)
		o.write(t, pattern(4096, 1), 0)
		if err := v.Create(ctx, v.meta(), "b", protocol.CreateOptions{Size: mib}); err != nil {
			t.Fatal(err)
		}
		if cut == "path" {
			if err := a.Limit(4096); err != nil {
				t.Fatal(err)
			}
		} else {
			fd, err := v.MountFD()
			if err != nil {
				t.Fatal(err)
			}
			shutDown(t, fd)
			fd.Close()
		}
		err := call(v, o)
		if !errors.Is(err, protocol.ErrStale) || errors.Is(err, unix.EIO) || f.n.Load() != 1 {
			t.Errorf("%s: %v; failed %d times: %v", name, err, f.n.Load(), f.last.Load())
		}
		for again, call := range calls {
			if err := call(v, o); !errors.Is(err, protocol.ErrStale) {
				t.Errorf("%s after %s: %v", again, name, err)
			}
		}
		if n := f.n.Load(); n != 1 {
			t.Errorf("%s: failed %d times", name, n)
		}
		unmount := func() {
			if err := v.Close(ctx); err != nil {
				t.Errorf("%s: close: %v", name, err)
			}
			v.awaitUnmounted(t)
		}
		if !staysMounted {
			unmount()
		}
		next := mountWith(t, openDevice(t, b.Path), coordinator.Options{Epoch: 2, Twin: true})
		if got := next.attach(t, "a").read(t, 0, 4096); !bytes.Equal(got, pattern(4096, 1)) {
			t.Errorf("%s: the next term does not see what was written", name)
		}
		if err := next.Handover(ctx); err != nil {
			t.Error(err)
		}
		if staysMounted {
			unmount()
		}
	}
}

// TestShrunkDeviceFailsTheTerm needs metadata that is not cached and lies beyond the end of the device. XFS reports
// EIO in this case, but ext4 reports other errors.
func TestShrunkDeviceFailsTheTerm(t *testing.T) {
	calls := map[string]func(v *volume) error{
		"stat":   func(v *volume) error { _, err := v.Stat(ctx, "folder/a"); return err },
		"create": func(v *volume) error { return v.Create(ctx, v.meta(), "b", protocol.CreateOptions{Size: mib}) },
	}
	for _, fs := range fileSystems {
		for name, call := range calls {
			t.Run(string(fs)+"/"+name, func(t *testing.T) {
				a, _ := twoPaths(t, fs)
				first := mountAt(t, openDevice(t, a.Path), 1)
				first.image(t, "folder/a", mib)
				if err := first.Handover(ctx); err != nil {
					t.Fatal(err)
				}
				first.awaitUnmounted(t)

				var f failureLog
				v := mountWith(t, openDevice(t, a.Path), coordinator.Options{Epoch: 2, Failed: f.failed})
				if v.IsFatal(unix.ENOMEM) {
					t.Error("a shortage of memory is fatal on an intact device")
				}
				if err := a.Limit(4096); err != nil {
					t.Fatal(err)
				}
				if !v.IsFatal(coordinator.ErrNoSpace) {
					t.Error("a lack of space is not fatal on a shrunk device")
				}
				if err := call(v); !errors.Is(err, protocol.ErrStale) || f.n.Load() != 1 {
					t.Errorf("%v; failed %d times", err, f.n.Load())
				}
			})
		}
	}
}

// TestTwinsNeedLeave checks that a second mount of one XFS, through another device, needs
// Options.Twin.
func TestTwinsNeedLeave(t *testing.T) {
	loopdev.NeedsDirect(t)
	a, b := twoPaths(t, filesystem.XFS)
	v := mountAt(t, openDevice(t, a.Path), 1)
	if err := v.Shutdown(); err != nil {
		t.Fatal(err)
	}
	dev := openDevice(t, b.Path)
	if c, err := coordinator.Open(ctx, dev, coordinator.Options{Epoch: 2}); err == nil {
		t.Error("mounted twice", c.Close(ctx))
	}
	mountWith(t, dev, coordinator.Options{Epoch: 2, Twin: true}).image(t, "a", mib)
}

// TestFailureWakesWhoWaits fails the term while a change waits for a holder.
func TestFailureWakesWhoWaits(t *testing.T) {
	var f failureLog
	v := mountWith(t, format(t, filesystem.XFS, 400*mib, loopdev.Options{}), coordinator.Options{Epoch: 1, Failed: f.failed})
	o := v.image(t, "a", 4*mib)
	h := &silentHolder{}
	if _, _, err := v.Attach(ctx, "n2", "a", h); err != nil {
		t.Fatal(err)
	}
	o.granted(t, 0)
	var all sync.WaitGroup
	for range 4 {
		all.Go(func() {
			if err := v.Write(ctx, o.call, pattern(512, 1), 0, false); !errors.Is(err, protocol.ErrStale) {
				t.Error(err)
			}
		})
	}
	eventually.True(t, "the recall", func() bool { return h.asked.Load() > 0 })
	if err := v.Shutdown(); err != nil {
		t.Fatal(err)
	}
	if _, err := v.Stat(ctx, "a"); !errors.Is(err, protocol.ErrStale) {
		t.Fatal(err)
	}
	all.Wait()
}

// TestHandover ends the term with open images and running calls.
func TestHandover(t *testing.T) {
	for _, fs := range fileSystems {
		t.Run(string(fs), func(t *testing.T) { testHandover(t, fs) })
	}
}

func testHandover(t *testing.T, fs filesystem.Type) {
	a, b := twoPaths(t, fs)
	v := mountWith(t, openDevice(t, a.Path), coordinator.Options{Epoch: 1, Failed: func(err error) { t.Error(err) }})
	o := v.image(t, "a", 160*mib)
	o.write(t, pattern(8192, 0), 0)
	o.granted(t, 0)
	var all sync.WaitGroup
	var written [4]int64 // chunks that were acknowledged
	for i := range written {
		all.Go(func() {
			var err error
			for n := int64(0); n < 40 && err == nil; n++ {
				if err = v.Write(ctx, o.call, pattern(8192, byte(i)), (int64(i)*40+n)*mib, false); err == nil {
					written[i]++
				}
			}
			if err != nil && !errors.Is(err, protocol.ErrStale) {
				t.Error(err)
			}
		})
	}
	time.Sleep(30 * time.Millisecond)
	began := time.Now()
	if err := v.Handover(ctx); err != nil {
		t.Fatal(err)
	}
	took := time.Since(began)
	all.Wait()
	if o.waits() > 0 {
		t.Errorf("%d of %d recalls were left open", o.waits(), o.recalled())
	}
	if err := v.Close(ctx); !errors.Is(err, coordinator.ErrClosed) {
		t.Error(err)
	}
	v.awaitUnmounted(t)
	began = time.Now()
	next := mountWith(t, openDevice(t, b.Path), coordinator.Options{Epoch: 2})
	t.Logf("%s: handed over in %v, mounted in %v, %v chunks", fs, took, time.Since(began), written)
	n := next.attach(t, "a")
	for i, chunks := range written {
		for c := range chunks {
			if !bytes.Equal(n.read(t, (int64(i)*40+c)*mib, 8192), pattern(8192, byte(i))) {
				t.Errorf("writer %d: chunk %d is lost", i, c)
			}
		}
	}
	if got, want := n.granted(t, 0).Extents(), o.layout().Extents(); got[0].State != layout.Written || got[0] != want[0] {
		t.Errorf("the layout that the holder keeps: %v, the file system has %v", want[0], got[0])
	}
}

// TestHandoverIsBounded hands over while a call hangs.
func TestHandoverIsBounded(t *testing.T) {
	v := scratch(t, filesystem.XFS)
	reached, stuck := make(chan struct{}, 8), make(chan struct{})
	v.OnStep(func(string) { reached <- struct{}{}; <-stuck })
	created := make(chan error, 1)
	go func() { created <- v.Create(ctx, v.meta(), "a", protocol.CreateOptions{Size: mib}) }()
	<-reached
	if err := v.Handover(within(t, 10*time.Millisecond)); !errors.Is(err, coordinator.ErrInUse) {
		t.Fatal(err)
	}
	close(stuck)
	if err := <-created; err == nil {
		t.Fatal("created after the file system was shut down")
	}
	if err := v.Close(ctx); err != nil {
		t.Fatal(err)
	}
	if err := v.dev.InUse(); errors.Is(err, device.ErrInUse) {
		t.Fatal(err)
	}
}
