package nbddev

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"lunar/datapath/device"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/device/mapper"
	"lunar/internal/eventually"
)

func discard(f *os.File, length uint64) unix.Errno {
	span := [2]uint64{0, length}
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), unix.BLKDISCARD, uintptr(unsafe.Pointer(&span)))
	return errno
}

func TestLegHasItsLimits(t *testing.T) {
	loopdev.NeedsDirect(t)
	for _, sectorSize := range []int64{512, 4096} {
		o := plain
		o.SectorSize = sectorSize
		o.MaxRequest = 256 << 10
		o.MaxDiscard = 1 << 20
		l, socket := newLeg(t, o)
		s := serve(socket)
		f := open(t, l)
		if got, err := f.Seek(0, io.SeekEnd); got != legSize {
			t.Errorf("the size is %d, not %d: %v", got, legSize, err)
		}
		if got, err := unix.IoctlGetUint32(int(f.Fd()), unix.BLKSSZGET); int64(got) != sectorSize {
			t.Errorf("the sector size is %d, not %d: %v", got, sectorSize, err)
		}
		want, got := device.AlignedBuffer(2<<20), device.AlignedBuffer(2<<20)
		rand.Read(want)
		_, err := unix.Pwritev2(int(f.Fd()), [][]byte{want}, 0, unix.RWF_DSYNC)
		must(t, err)
		must(t, f.Sync())
		if _, err := f.ReadAt(got, 0); err != nil || !bytes.Equal(got, want) {
			t.Errorf("a read differs from the write: %v", err)
		}
		if errno := discard(f, 4<<20); errno != 0 {
			t.Errorf("discard: %v", errno)
		}
		s.mu.Lock()
		if !maps.Equal(s.largest, map[uint32]uint32{nbdRead: 256 << 10, nbdWrite: 256 << 10, nbdTrim: 1 << 20}) {
			t.Errorf("a flush, FUA or a wrong limit among the longest requests: %v", s.largest)
		}
		s.mu.Unlock()
		if timeout := l.attribute("queue/io_timeout"); len(timeout) < len("1000000000") {
			t.Errorf("the kernel's timer runs every %s ms", timeout)
		}
	}
}

func TestAFreeIndexIsNotTakenAgainAtOnce(t *testing.T) {
	loopdev.NeedsDirect(t)
	used := map[int]bool{}
	for range 4 {
		t.Run("leg", func(t *testing.T) {
			l, _ := newLeg(t, plain)
			used[l.index] = true
		})
	}
	if len(used) == 1 {
		t.Error("all legs had the same index")
	}
}

// Go's runtime sends signals all the time, and the kernel sends a request from the thread that submits it.
func TestSignalsDoNotBreakLongWrites(t *testing.T) {
	loopdev.NeedsDirect(t)
	l, socket := newLeg(t, plain)
	s := serve(socket)
	f := open(t, l)
	want := device.AlignedBuffer(4 << 20)
	var writes []<-chan error
	rand.Read(want)
	for off := 0; off < len(want); off += 1 << 20 {
		writes = append(writes, start(func() error {
			runtime.LockOSThread() // the thread ends with the goroutine, and then gets no more signals
			go func(thread int) {
				for unix.Tgkill(os.Getpid(), thread, unix.SIGURG) == nil && t.Context().Err() == nil {
					time.Sleep(time.Millisecond)
				}
			}(unix.Gettid())
			for range 20 {
				if _, err := f.WriteAt(want[off:][:1<<20], int64(off)); err != nil {
					return err
				}
			}
			return nil
		}))
	}
	for _, result := range writes {
		must(t, await(result))
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if !bytes.Equal(s.data[:len(want)], want) {
		t.Error("the server has other data")
	}
	if scheduler := l.attribute("queue/scheduler"); !strings.Contains(scheduler, "[none]") {
		t.Errorf("the scheduler is %s", scheduler)
	}
}

func TestDiscardsAreOptional(t *testing.T) {
	loopdev.NeedsDirect(t)
	l, socket := newLeg(t, plain)
	serve(socket)
	if errno := discard(open(t, l), 4096); errno != unix.EOPNOTSUPP {
		t.Errorf("discard: %v", errno)
	}
}

func TestDeadGateStallsIOUntilTheDisconnection(t *testing.T) {
	loopdev.NeedsDirect(t)
	for name, end := range map[string]func(socket *os.File) error{
		"closed":    (*os.File).Close,
		"shut down": func(socket *os.File) error { return unix.Shutdown(int(socket.Fd()), unix.SHUT_RDWR) },
	} {
		t.Run(name, func(t *testing.T) {
			l, socket := newLeg(t, plain)
			must(t, l.setAttribute("queue/io_timeout", "100")) // only the period of the timer, normally 24 days
			s := serve(socket)
			f := open(t, l)
			sent := start(writer(f, heldFrom, 4096))
			<-s.held
			awaitTimer(t, l, sent)
			halfSent := start(writer(f, heldFrom+1<<20, 1<<20))
			eventually.True(t, "a full socket", func() bool {
				unread, _ := unix.IoctlGetInt(int(socket.Fd()), unix.SIOCINQ)
				return unread > 64<<10
			})
			must(t, end(socket))
			later := startBlocked(t, writer(f, 0, 4096))
			// No event marks a failure that does not come. The timer stands still while a request waits for a socket.
			time.Sleep(500 * time.Millisecond)
			writes := map[string]<-chan error{"sent": sent, "half sent": halfSent, "later": later}
			for name, result := range writes {
				if len(result) > 0 {
					t.Fatalf("the %s write has ended by itself: %v", name, <-result)
				}
			}

			found, err := List() // as the guard does
			if err != nil || !slices.Equal(found, []Leg{l}) {
				t.Fatalf("List: %v, %v", found, err)
			}
			must(t, await(start(found[0].Disconnect)))
			writes["last"] = start(writer(f, 0, 4096))
			for name, result := range writes {
				if err := await(result); !errors.Is(err, unix.EIO) {
					t.Errorf("the %s write after Disconnect: %v", name, err)
				}
			}
		})
	}
}

func TestDisconnectNeedsNoTimer(t *testing.T) {
	loopdev.NeedsDirect(t)
	l, socket := newLeg(t, plain)
	s := serve(socket)
	f := open(t, l)
	sent := start(writer(f, heldFrom, 4096))
	<-s.held
	must(t, socket.Close())
	later := startBlocked(t, writer(f, 0, 4096))
	must(t, await(start(l.Disconnect)))
	if await(sent) == nil || await(later) == nil {
		t.Error("a write succeeded")
	}
}

func TestOtherDevicesAreLeftAlone(t *testing.T) {
	loopdev.NeedsDirect(t)
	run(t, "modprobe", "nbd")
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	must(t, err)
	defer unix.Close(pair[0])
	defer unix.Close(pair[1])
	foreign := Leg{index: firstIndex}
	must(t, send(commandConnect, firstIndex, number(attrSize, legSize), socketList(pair[0]), text(attrBackend, "other")))
	defer send(commandDisconnect, firstIndex)
	if device.IsMirrorLayer(foreign.Path()) {
		t.Error("another program's device counts as a leg")
	}

	old, _, err := create(plain, firstIndex)
	must(t, err)
	must(t, old.Disconnect())
	eventually.True(t, "the end of the old leg", func() bool { return old.attribute("size") == "" })
	var l Leg
	var socket *os.File
	eventually.True(t, "a leg with the old index", func() bool {
		must(t, l.Disconnect())
		l, socket, err = create(plain, firstIndex)
		must(t, err)
		serve(socket)
		return l.index == old.index
	})
	defer l.Disconnect()
	must(t, old.Disconnect())
	must(t, writer(open(t, l), 0, 4096)())
	if found, err := List(); err != nil || !slices.Equal(found, []Leg{l}) || foreign.attribute("backend") != "other" {
		t.Errorf("List: %v, %v; the other device has %q", found, err, foreign.attribute("backend"))
	}
}

func TestNothingOnALegIsAnUnusedDisk(t *testing.T) {
	loopdev.NeedsDirect(t)
	l, socket := newLeg(t, plain)
	s := serve(socket)
	s.mu.Lock()
	copy(s.data[446:], []byte{0, 0, 0, 0, 0x83, 0, 0, 0, 8, 0, 0, 0, 8, 0, 0, 0}) // a partition of a disk's last user
	copy(s.data[510:], []byte{0x55, 0xaa})
	s.mu.Unlock()
	open(t, l)
	partition := l.Path() + "p1"
	if l.attribute(filepath.Base(partition)+"/size") == "" {
		t.Fatal("the kernel did not look for partitions")
	}
	expectLayers := func(paths ...string) {
		t.Helper()
		for _, path := range paths {
			if !device.IsMirrorLayer(path) || slices.Contains(device.Unused(), path) {
				t.Errorf("%s counts as a disk", path)
			}
		}
	}
	expectLayers(l.Path(), partition)

	run(t, "modprobe", "-a", "dm_mod", "raid1")
	above := mapper.Device("above-leg")
	status, err := above.Create()
	must(t, err)
	defer above.Remove()
	must(t, above.Switch(mapper.Table{Sectors: 2048, Target: "linear", Parameters: l.Path() + " 0"}))
	expectLayers(status.Path())

	const md = "/sys/block/md77/md/"
	number, err := os.ReadFile("/sys/block/" + filepath.Base(status.Path()) + "/dev")
	must(t, err)
	must(t, os.WriteFile("/sys/module/md_mod/parameters/new_array", []byte("md77"), 0))
	defer os.WriteFile(md+"array_state", []byte("clear"), 0)
	must(t, os.WriteFile(md+"metadata_version", []byte("none"), 0))
	must(t, os.WriteFile(md+"new_dev", number, 0))
	expectLayers("/dev/md77")
}
