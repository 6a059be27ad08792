package fencing

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"
	"golang.org/x/sys/unix"

	"lunar/appliance/node/fence/guard"
	"lunar/appliance/test/lab/labtest"
	"lunar/datapath/device"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/uring"
	"lunar/internal/eventually"
)

// The environment of a child that is a node's daemon.
const (
	envDevice      = "LUNAR_TEST_DEVICE"
	envFolder      = "LUNAR_TEST_FOLDER" // with its credentials
	envAddress     = "LUNAR_TEST_ADDRESS"
	envFollows     = "LUNAR_TEST_FOLLOWS" // "true": another node is the coordinator
	envIncarnation = "LUNAR_TEST_INCARNATION"
)

func TestMain(m *testing.M) {
	guard.Main()
	_ = os.Setenv("GORACE", "atexit_sleep_ms=0")
	if dev := os.Getenv(envDevice); dev != "" {
		if err := runDaemon(dev); err != nil {
			fmt.Fprintln(os.Stderr, "child:", err)
			os.Exit(1)
		}
		return
	}
	goleak.VerifyTestMain(m)
}

// The LUN holds a file system, followed by an area for direct writes.
const (
	fsBytes       = 320 << 20
	depth         = 128
	block         = 256 << 10
	rawBytes      = depth * block
	diskBytes     = fsBytes + rawBytes
	lease         = time.Hour
	guardLifetime = 2 * eventually.Limit // after its daemon
)

// runDaemon keeps 128 direct writes in flight and prints their offset on the LUN. As coordinator it
// writes through an image's file and also changes the file system; otherwise it writes to the
// device.
func runDaemon(path string) error {
	dev, err := device.Open(path)
	if err != nil {
		return err
	}
	g, err := guard.Start(context.Background(), guard.Options{Linger: guardLifetime})
	if err != nil {
		return err
	}
	incarnation, err := strconv.ParseUint(os.Getenv(envIncarnation), 10, 64)
	if err != nil {
		return err
	}
	c, err := credentials(os.Getenv(envFolder), os.Getenv(envAddress))
	if err != nil {
		return err
	}
	g.SetIncarnation(incarnation)
	if err := errors.Join(g.Serve(c), dev.OnOpen(g.Mark), g.Watch("Volume1", dev.Path, dev.Fd()), g.Renew(guard.Now()+lease)); err != nil {
		return err
	}
	if os.Getenv(envFollows) != "true" {
		return coordinate(g, dev, incarnation)
	}
	sectors, err := dev.Writer()
	if err != nil {
		return err
	}
	if err := writeForever(sectors, fsBytes, incarnation); err != nil {
		return err
	}
	fmt.Printf("ready %d %d\n", g.PID(), fsBytes)
	time.Sleep(lease)
	return errors.Join(g.Close(), dev.Close())
}

// openImage returns a file with all its blocks, and where they begin on the LUN.
func openImage(root *os.File) (image *os.File, offset int64, err error) {
	const fibmap, fsBlock = 1, 4096
	image, err = os.OpenFile(fmt.Sprintf("/proc/self/fd/%d/image", root.Fd()), os.O_RDWR|os.O_CREATE|unix.O_DIRECT, 0o600)
	if err != nil {
		return nil, 0, err
	}
	if err := unix.Fallocate(int(image.Fd()), 0, 0, rawBytes); err != nil {
		return nil, 0, err
	}
	first, err := unix.Mmap(-1, 0, fsBlock, unix.PROT_READ, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		return nil, 0, err
	}
	if _, err := image.WriteAt(first, 0); err != nil { // FIBMAP knows only written blocks
		return nil, 0, err
	}
	number, err := unix.IoctlGetUint32(int(image.Fd()), fibmap)
	return image, int64(number) * fsBlock, errors.Join(err, image.Sync())
}

func coordinate(g *guard.Guard, dev *device.Device, incarnation uint64) error {
	defer runtime.KeepAlive(g)
	defer dev.Close()
	root, err := loopdev.Mount(dev.Path)
	if err != nil {
		return err
	}
	if err := g.Add("Volume1", root); err != nil {
		return err
	}
	image, offset, err := openImage(root)
	if err != nil {
		return err
	}
	defer image.Close()
	if err := writeForever(image, 0, incarnation); err != nil {
		return err
	}
	fmt.Printf("ready %d %d\n", g.PID(), offset)
	for i := 0; ; i++ {
		name := fmt.Sprintf("/proc/self/fd/%d/f%d", root.Fd(), i%200)
		_ = os.WriteFile(name, make([]byte, 20000), 0o600)
		if i%20 == 0 {
			time.Sleep(time.Millisecond)
		}
	}
}

// writeForever keeps 128 writes under way from base on, each of which changes what is there.
func writeForever(to *os.File, base int64, incarnation uint64) error {
	engine, err := uring.Open(uring.Options{PoolBytes: 64 << 20})
	if err != nil {
		return err
	}
	file, err := engine.Register(int(to.Fd()))
	if err != nil {
		return err
	}
	ring := engine.Ring(0)
	return ring.Post(func() {
		stamp := incarnation << 40
		for i := range depth {
			op := &uring.Op{Code: uring.Write, File: file, Buf: engine.Pool().Get(block), Offset: base + int64(i*block)}
			op.Done = func(op *uring.Op) {
				stamp++
				for at := 0; at < block; at += 4096 {
					binary.LittleEndian.PutUint64(op.Buf[at:], stamp)
				}
				ring.Submit(op)
			}
			op.Done(op)
		}
	})
}

// testLUN is a LUN with the victim's path to it, and a cluster's certificates.
type testLUN struct {
	t       *testing.T
	file    *os.File // the LUN behind the path, for direct I/O
	path    string
	address string
	ca      *testCA
	follows bool  // victims write by sectors, and mount nothing
	written int64 // where on the LUN the last victim writes
}

func newTestLUN(t *testing.T) *testLUN {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("needs root: mounts")
	}
	l := &testLUN{t: t, ca: newTestCA(t)}
	name := filepath.Join(t.TempDir(), "lun")
	san, err := loopdev.NewSAN(name, diskBytes)
	l.must(err)
	t.Cleanup(func() {
		if err := san.Close(); err != nil {
			t.Error(err)
		}
	})
	a, err := san.Connect(loopdev.Options{})
	l.must(err)
	l.path = a.Path
	format(t, a.Path)
	fd, err := unix.Open(name, unix.O_RDONLY|unix.O_DIRECT|unix.O_CLOEXEC, 0)
	l.must(err)
	l.file = os.NewFile(uintptr(fd), name)
	t.Cleanup(func() { l.file.Close() })
	l.address = labtest.FreeAddress(t)
	return l
}

func (l *testLUN) must(err error) {
	l.t.Helper()
	if err != nil {
		l.t.Fatal(err)
	}
}

func format(t *testing.T, path string) {
	t.Helper()
	out, err := exec.Command("mkfs.xfs", "-q", "-f", "-d", "size="+strconv.Itoa(fsBytes), "-l", "size=64m", path).CombinedOutput()
	if errors.Is(err, exec.ErrNotFound) {
		t.Skip(err)
	}
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}
}

// victimNode is a running daemon and its guard.
type victimNode struct {
	l     *testLUN
	cmd   *exec.Cmd
	guard int // process id
	log   *bufio.Reader
	pipe  *os.File
	gone  bool
}

func (l *testLUN) start(name string, incarnation uint64) *victimNode {
	l.t.Helper()
	v := &victimNode{l: l, cmd: exec.Command("/proc/self/exe")}
	v.cmd.Env = append(os.Environ(), envDevice+"="+l.path, envFolder+"="+l.ca.issue(name), envAddress+"="+l.address,
		envIncarnation+"="+strconv.FormatUint(incarnation, 10), envFollows+"="+strconv.FormatBool(l.follows))
	r, w, err := os.Pipe()
	l.must(err)
	v.cmd.Stderr = w
	out, err := v.cmd.StdoutPipe()
	if err == nil {
		err = v.cmd.Start()
	}
	w.Close()
	l.must(err)
	v.log, v.pipe = bufio.NewReader(r), r
	if _, err := fmt.Fscanf(out, "ready %d %d\n", &v.guard, &l.written); err != nil {
		rest, _ := v.log.ReadString(0)
		l.t.Fatal(err, rest)
	}
	return v
}

func (v *victimNode) signal(s unix.Signal) {
	v.l.t.Helper()
	v.l.must(v.cmd.Process.Signal(s))
}

// end kills what is left, and waits until both processes are gone.
func (v *victimNode) end() {
	if v.gone {
		return
	}
	v.gone = true
	_ = v.cmd.Process.Kill()
	_ = v.cmd.Wait()
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_, _ = io.Copy(io.Discard, v.log) // both processes hold the write end
	}()
	for over := false; !over; {
		_ = unix.Kill(v.guard, unix.SIGTERM) // ignored until the guard has finished its work
		select {
		case <-ended:
			over = true
		case <-time.After(5 * time.Millisecond):
		}
	}
	_ = v.pipe.Close()
	awaitUnmounted(v.l.t, v.l.path)
}

// awaitUnmounted waits until the kernel has released the device.
func awaitUnmounted(t *testing.T, dev string) {
	t.Helper()
	eventually.NoError(t, "the release of "+dev, func() error {
		fd, err := unix.Open(dev, unix.O_RDONLY|unix.O_EXCL|unix.O_CLOEXEC, 0)
		if err != nil {
			return err
		}
		return unix.Close(fd)
	})
}

// counter reads a field of the path's counters in sysfs.
func (l *testLUN) counter(field int) int64 {
	l.t.Helper()
	b, err := os.ReadFile("/sys/block/" + filepath.Base(l.path) + "/stat")
	l.must(err)
	n, err := strconv.ParseInt(strings.Fields(string(b))[field], 10, 64)
	l.must(err)
	return n
}

const (
	sectorsWritten = 6
	inFlight       = 8
)
