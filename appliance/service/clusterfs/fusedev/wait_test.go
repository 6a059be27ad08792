package fusedev

import (
	"log/slog"
	"testing"
	"unsafe"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// steppedLane keeps what is posted, so that a test decides the order of the lanes' callbacks.
type steppedLane struct {
	Lane
	posted []func()
}

func (l *steppedLane) Post(fn func()) error {
	l.posted = append(l.posted, fn)
	return nil
}

// dispatchInterrupt gives s two lanes, and lets the first read an INTERRUPT of request. It returns the second.
func dispatchInterrupt(s *Server, request uint64) *steppedLane {
	const size = unsafe.Sizeof(fuse.InterruptIn{})
	other := &steppedLane{}
	s.readers = []*laneReader{{server: s, lane: &steppedLane{}}, {server: s, index: 1, lane: other}}
	*(*fuse.InterruptIn)(unsafe.Pointer(&s.readers[0].head)) = fuse.InterruptIn{
		InHeader: fuse.InHeader{Length: uint32(size), Opcode: opInterrupt, Unique: request + 1}, Unique: request,
	}
	s.readers[0].dispatch(int(size))
	return other
}

func TestDroppedInterruptTakesNoBuffer(t *testing.T) {
	s := &Server{o: Options{Mount: &fuse.MountOptions{}}}
	s.requestPool.New = func() any {
		t.Error("the INTERRUPT has taken a buffer")
		return nil
	}
	other := dispatchInterrupt(s, 42)
	if len(other.posted) != 1 {
		t.Fatalf("the other lane has %d visits", len(other.posted))
	}
	other.posted[0]()
}

// One lane reads an INTERRUPT while another lane has read its request, but has not recorded it yet.
func TestInterruptThatOvertakesItsRequest(t *testing.T) {
	var device [2]int
	if err := unix.Pipe2(device[:], unix.O_CLOEXEC|unix.O_NONBLOCK); err != nil {
		t.Fatal(err)
	}
	defer func() { _, _ = unix.Close(device[0]), unix.Close(device[1]) }()
	mount := &fuse.MountOptions{}
	s := &Server{
		o:     Options{FD: device[1], Mount: mount, Log: slog.Default()},
		proto: fuse.NewProtocolServer(fuse.NewDefaultRawFileSystem(), mount),
	}
	const request = 42
	other := dispatchInterrupt(s, request)
	s.waiting.add(request, 1)
	for _, fn := range other.posted {
		fn()
	}
	s.workers.Wait()
	// The file system has not seen the request either, so it asks the kernel to repeat the INTERRUPT.
	var reply fuse.OutHeader
	_, err := unix.Read(device[0], unsafe.Slice((*byte)(unsafe.Pointer(&reply)), outSize))
	if err != nil || reply.Unique != request+1 || reply.Status != -int32(unix.EAGAIN) {
		t.Errorf("the reply is %+v: %v", reply, err)
	}
}
