package nbddev

import (
	"encoding/binary"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/device"
	"lunar/internal/eventually"
)

const legSize = 8 << 20

var plain = Options{VolumeID: "v1", Copy: "n1", Size: legSize, SectorSize: 512, MaxRequest: 1 << 20}

// The commands of the protocol.
const (
	nbdRead  = 0
	nbdWrite = 1
	nbdTrim  = 4
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func run(t *testing.T, program string, args ...string) string {
	t.Helper()
	out, err := exec.Command(program, args...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", program, err, out)
	}
	return string(out)
}

// newLeg returns a leg that nobody serves yet.
func newLeg(t *testing.T, o Options) (Leg, *os.File) {
	t.Helper()
	run(t, "modprobe", "nbd")
	l, socket, err := Create(o)
	must(t, err)
	t.Cleanup(func() {
		socket.Close()
		must(t, l.Disconnect())
		eventually.True(t, "the end of "+l.Path(), func() bool { return l.attribute("size") == "" })
	})
	return l, socket
}

func open(t *testing.T, l Leg) *os.File {
	t.Helper()
	f, err := os.OpenFile(l.Path(), os.O_RDWR|unix.O_DIRECT, 0)
	must(t, err)
	t.Cleanup(func() { f.Close() })
	return f
}

// request is the header of a request.
type request struct {
	Magic          uint32
	Flags, Command uint16
	Cookie, Offset uint64
	Length         uint32
}

// server serves a leg from memory.
type server struct {
	socket *os.File
	// held receives each write beyond heldFrom as soon as its header has arrived. The server then stops reading.
	held chan request

	mu      sync.Mutex
	data    []byte
	largest map[uint32]uint32 // the longest request, by flags and command
}

const heldFrom = legSize - 2<<20

func serve(socket *os.File) *server {
	s := &server{socket: socket, held: make(chan request), data: make([]byte, legSize), largest: map[uint32]uint32{}}
	go s.run()
	return s
}

func (s *server) run() {
	for {
		var r request
		if binary.Read(s.socket, binary.BigEndian, &r) != nil {
			return
		}
		if r.Command == nbdWrite && r.Offset >= heldFrom && r.Offset < legSize {
			s.held <- r
			return
		}
		s.answer(r)
	}
}

func (s *server) answer(r request) {
	s.mu.Lock()
	defer s.mu.Unlock()
	kind := uint32(r.Flags)<<16 | uint32(r.Command)
	s.largest[kind] = max(s.largest[kind], r.Length)
	reply := binary.BigEndian.AppendUint64([]byte{0x67, 0x44, 0x66, 0x98, 0, 0, 0, 0}, r.Cookie)
	switch data := s.data[r.Offset:][:r.Length]; r.Command {
	case nbdRead:
		reply = append(reply, data...)
	case nbdWrite:
		io.ReadFull(s.socket, data)
	}
	s.socket.Write(reply)
}

// startBlocked returns once a call sleeps in the kernel, or has returned. The channel gets its result.
func startBlocked(t *testing.T, call func() error) <-chan error {
	t.Helper()
	thread := make(chan int, 1)
	result := make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		thread <- unix.Gettid()
		result <- call()
	}()
	path := fmt.Sprintf("/proc/self/task/%d/stat", <-thread)
	eventually.True(t, "a waiting call", func() bool {
		stat, _ := os.ReadFile(path)
		return strings.Contains(string(stat), ") D ") || len(result) > 0
	})
	return result
}

func start(call func() error) <-chan error {
	result := make(chan error, 1)
	go func() { result <- call() }()
	return result
}

// await panics if the result does not come, because the cleanup of a test would hang too.
func await(result <-chan error) error {
	select {
	case err := <-result:
		return err
	case <-time.After(eventually.Limit):
		panic("a call is stuck in the kernel")
	}
}

func writer(f *os.File, off int64, length int) func() error {
	return func() error {
		_, err := f.WriteAt(device.AlignedBuffer(length), off)
		return err
	}
}

// awaitTimer returns when the kernel's timer has run out for a request of the leg, and the driver has kept the request.
func awaitTimer(t *testing.T, l Leg, result <-chan error) {
	t.Helper()
	message := fmt.Sprintf("nbd%d: Possible stuck request", l.index)
	before := strings.Count(run(t, "dmesg"), message)
	eventually.True(t, "the request's timer", func() bool {
		return strings.Count(run(t, "dmesg"), message) > before+1 || len(result) > 0
	})
}
