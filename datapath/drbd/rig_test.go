package drbd

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/device"
	"lunar/datapath/device/loopdev"
	"lunar/internal/eventually"
)

const diskSize = 16 << 20

// testNode is one copy of a mirror. Both nodes live in one kernel, so each has a volume ID of its own.
type testNode struct {
	Resource
	t     *testing.T
	disk  *loopdev.Loop
	size  int64
	link  Link
	agree atomic.Bool  // the helper's answer
	asked atomic.Int64 // answers so far
}

// newTestNode returns a node with metadata that is not up yet.
func newTestNode(t *testing.T, minor int, size int64, o loopdev.Options) *testNode {
	s := &testNode{Resource: Resource{fmt.Sprint("test", minor), minor}, t: t, size: DataSize(size)}
	s.disk = loopdev.Scratch(t, size, o)
	must(t, Check(t.Context()))
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), eventually.Limit)
		defer cancel()
		if t.Failed() {
			out, _ := exec.Command("sh", "-c", "cat /proc/drbd; dmesg | tail -100").CombinedOutput()
			t.Logf("%s", out)
		}
		must(t, s.Abandon(ctx))
		must(t, s.RemoveFront(ctx))
		must(t, s.Down(ctx))
	})
	must(t, s.CreateMetadata(t.Context(), s.disk.Path))
	return s
}

// newMirror returns two connected, UpToDate secondaries.
func newMirror(t *testing.T, o loopdev.Options, host string) (a, b *testNode) {
	a = newTestNode(t, 1, diskSize, o)
	b = newTestNode(t, 1002, diskSize, o)
	path, stop, err := ListenHelper(shortDir(t), func(minor int) bool {
		s := map[int]*testNode{a.Minor: a, b.Minor: b}[minor]
		defer s.asked.Add(1)
		return s.agree.Load()
	})
	must(t, err)
	t.Cleanup(stop)
	must(t, Prepare(t.Context(), path))
	ip := netip.MustParseAddr(host)
	a.link = Link{netip.AddrPortFrom(ip, 7801), netip.AddrPortFrom(ip, 7802), "secret", 30 * time.Second}
	b.link = Link{a.link.Peer, a.link.Local, a.link.Secret, a.link.Timeout}
	for _, s := range []*testNode{a, b} {
		s.up()
		s.connect(false)
	}
	a.await("the first connection", func(s State) bool { return s.Connection == Connected })
	b.await("the first connection", func(s State) bool { return s.Connection == Connected })
	must(t, a.skipInitialSync())
	a.awaitInSync()
	b.awaitInSync()
	return a, b
}

func newPlainMirror(t *testing.T) (a, b *testNode) {
	return newMirror(t, loopdev.Options{}, "127.0.0.1")
}

func (s *testNode) up() {
	s.t.Helper()
	must(s.t, s.Up(s.t.Context(), s.disk.Path, s.size))
}

func (s *testNode) connect(discard bool) {
	s.t.Helper()
	must(s.t, s.Connect(s.t.Context(), s.link, discard))
}

func (s *testNode) state() State {
	s.t.Helper()
	state, err := s.State()
	must(s.t, err)
	return state
}

func (s *testNode) await(what string, holds func(State) bool) {
	s.t.Helper()
	eventually.True(s.t, what, func() bool { return holds(s.state()) })
}

func (s *testNode) awaitInSync() {
	s.t.Helper()
	s.await("two current copies", func(s State) bool {
		return s.Connection == Connected && s.Disk == UpToDate && s.PeerDisk == UpToDate
	})
}

// front opens the node's front, which it creates if necessary.
func (s *testNode) front() *device.Device {
	s.t.Helper()
	path, err := s.CreateFront(s.size)
	must(s.t, err)
	return openDevice(s.t, path)
}

// serve promotes the node and returns its front, which was opened while it was closed.
func (s *testNode) serve() *device.Device {
	s.t.Helper()
	front := s.front()
	must(s.t, s.Promote(s.t.Context()))
	must(s.t, s.OpenFront())
	return front
}

// skipInitialSync declares two new, connected copies equal.
func (s *testNode) skipInitialSync() error {
	ctx := s.t.Context()
	return s.change(ctx, func(now State) error { return s.command(ctx, now, "new-current-uuid", "--clear-bitmap") })
}

// closeFront is the first step of Abandon.
func (s *testNode) closeFront() error {
	return s.volumeFront().Close(s.t.Context(), func() error { return nil })
}

// awaitHold starts to close the front, or joins its closing, and returns once new I/O is held back.
func (s *testNode) awaitHold() {
	s.t.Helper()
	held := errors.New("held")
	if err := s.volumeFront().Close(s.t.Context(), func() error { return held }); !errors.Is(err, held) {
		s.t.Fatalf("the closing did not wait: %v", err)
	}
}

// holds reports whether the node's disk has a block of fill at off.
func (s *testNode) holds(off int64, fill byte) bool {
	s.t.Helper()
	d, err := device.Open(s.disk.Path)
	must(s.t, err)
	defer d.Close()
	got := device.AlignedBuffer(4096)
	_, err = d.ReadAt(got, off)
	must(s.t, err)
	return bytes.Equal(got, block(fill))
}

// freeze takes the peer away from a primary whose helper refuses.
func (s *testNode) freeze(peer *testNode) {
	s.t.Helper()
	before := s.asked.Load()
	must(s.t, peer.Disconnect(s.t.Context()))
	s.awaitRefusal(before)
}

// awaitRefusal returns once the node is frozen, and its helper has answered more than the given number of times.
func (s *testNode) awaitRefusal(answers int64) {
	s.t.Helper()
	s.await("the refusal", func(state State) bool { return state.Suspended && s.asked.Load() > answers })
}

// startWrite returns once a write to a front waits in the kernel. The channel gets its result.
func startWrite(t *testing.T, front *device.Device, off int64, fill byte) <-chan error {
	t.Helper()
	_, err := front.Writer()
	must(t, err)
	data := block(fill)
	thread := make(chan int, 1)
	result := make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		thread <- unix.Gettid()
		_, err := front.WriteAt(data, off)
		result <- err
	}()
	stat := fmt.Sprintf("/proc/self/task/%d/stat", <-thread)
	eventually.True(t, "a waiting write", func() bool {
		return strings.Contains(readAttribute(stat), ") D ") || len(result) > 0
	})
	return result
}

func write(d *device.Device, off int64, fill byte) error {
	_, err := d.WriteAt(block(fill), off)
	return err
}

func block(fill byte) []byte {
	b := device.AlignedBuffer(4096)
	for i := range b {
		b[i] = fill
	}
	return b
}

func openDevice(t *testing.T, path string) *device.Device {
	t.Helper()
	d, err := device.Open(path)
	must(t, err)
	t.Cleanup(func() { d.Close() })
	return d
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
