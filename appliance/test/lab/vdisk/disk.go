package vdisk

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// Disk is one machine's path to a file. Its faults last across the machine's boots. Its methods may
// be called from several goroutines.
type Disk struct {
	// Socket is where the kernel connects.
	Socket string

	file     *os.File
	size     int64
	sector   int // bytes
	serial   string
	listener *net.UnixListener
	served   chan struct{} // closed when the listener's goroutine has ended
	err      error         // of that goroutine

	bytesRead atomic.Int64

	// access is held for reading by each I/O, so that Fail returns only when none is under way.
	access  sync.RWMutex
	failing bool       // guarded by access
	bad     *BadSector // guarded by access
	cache   *Cache     // guarded by access; nil if each change is durable at once
	history *History   // guarded by access; nil unless it is kept

	mu           sync.Mutex    // guards the fields below
	delay        time.Duration // of each I/O
	writeThrough bool
	stall        *Stall        // awaits its I/O
	failure      *Failure      // awaits its I/O
	resumed      chan struct{} // closed at the end of a pause; nil without one
	session      *session      // nil while no kernel is connected
}

// Stall holds one I/O back.
type Stall struct {
	// For is how long.
	For time.Duration
	// Match chooses the I/O; nil takes the next one.
	Match func(IO) bool
	// Containing, if not nil, chooses only a write that has these bytes within one sector.
	Containing []byte
	// Arrived, if not nil, is called when the I/O has arrived. It must not call the Disk.
	Arrived func()
	// Began, if not nil, is closed when the I/O has arrived.
	Began chan struct{}
}

// Failure makes one I/O fail without any effect.
type Failure struct {
	// Match chooses the I/O. It is called for one I/O at a time.
	Match func(IO) bool
	// Happened is called before the kernel learns of the error. It must not call the Disk.
	Happened func()
}

// IO describes a request to Stall.Match and Failure.Match.
type IO struct {
	Write          bool // of data; else a read, a flush or a discard
	Flush          bool
	Offset, Length int64 // bytes; Length is 0 unless it reads or writes
}

// Serve offers file at a new unix socket, to one kernel at a time. The caller keeps file open until
// it has called Close. A serial number has up to 20 bytes.
func Serve(socket string, file *os.File, serial string) (*Disk, error) {
	return ServeSectors(socket, file, serial, sectorSize)
}

// ServeSectors is Serve with logical sectors of another length, 512 to 4096 bytes.
func ServeSectors(socket string, file *os.File, serial string, sector int) (*Disk, error) {
	info, err := file.Stat()
	if err != nil {
		return nil, fmt.Errorf("virtual disk: %w", err)
	}
	listener, err := net.ListenUnix("unix", &net.UnixAddr{Name: socket, Net: "unix"})
	if err != nil {
		return nil, fmt.Errorf("virtual disk: %w", err)
	}
	d := &Disk{
		Socket: socket, file: file, size: info.Size(), sector: sector, serial: serial, listener: listener,
		served: make(chan struct{}),
	}
	go d.accept()
	return d, nil
}

func (d *Disk) accept() {
	defer close(d.served)
	for {
		conn, err := d.listener.AcceptUnix()
		if err != nil {
			return
		}
		s := newSession(d, conn)
		d.setSession(s)
		d.err = errors.Join(d.err, s.run())
		d.setSession(nil)
	}
}

func (d *Disk) setSession(s *session) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.session = s
}

// Disconnect is for a kernel that has ended. When it returns, no I/O of that kernel happens any more.
func (d *Disk) Disconnect() {
	d.mu.Lock()
	s := d.session
	d.mu.Unlock()
	if s != nil {
		_ = s.conn.Close()
		<-s.ended
	}
}

// Close ends the service, and reports what a kernel asked for that the disk did not understand.
func (d *Disk) Close() error {
	err := d.listener.Close()
	d.Disconnect()
	<-d.served
	return errors.Join(err, d.err)
}

// BytesRead returns the bytes of all reads that the disk has executed.
func (d *Disk) BytesRead() int64 { return d.bytesRead.Load() }

// Fail makes each I/O fail, including those that are held back, or ends that.
func (d *Disk) Fail(failing bool) {
	d.access.Lock()
	defer d.access.Unlock()
	d.failing = failing
}

// FailOne replaces the Failure that awaits its I/O; nil removes it.
func (d *Disk) FailOne(f *Failure) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.failure = f
}

// takeFailure reports whether an I/O that is about to happen must fail.
func (d *Disk) takeFailure(io IO) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.failure == nil || !d.failure.Match(io) {
		return false
	}
	d.failure.Happened()
	d.failure = nil
	return true
}

// Slow holds each I/O back for delay before it happens; 0 ends that.
func (d *Disk) Slow(delay time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.delay = delay
}

// Stall holds one I/O back before it happens, while others pass it. It replaces a Stall that has not
// met its I/O.
func (d *Disk) Stall(s Stall) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.stall = &s
}

// Pause holds all I/O back until it is called with false.
func (d *Disk) Pause(on bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case on && d.resumed == nil:
		d.resumed = make(chan struct{})
	case !on && d.resumed != nil:
		close(d.resumed)
		d.resumed = nil
	}
}

// pause returns a channel that is closed at the end of the current pause, or nil if there is none.
func (d *Disk) pause() <-chan struct{} {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.resumed
}

func (s *Stall) matches(r *request) bool {
	contains := func(data []byte) bool { return bytes.Contains(data, s.Containing) }
	if s.Containing != nil && (!r.Write || !slices.ContainsFunc(r.data, contains)) {
		return false
	}
	return s.Match == nil || s.Match(r.IO)
}

// holdFor returns how long an I/O that has just arrived is held back.
func (d *Disk) holdFor(r *request) time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	s := d.stall
	if s == nil || !s.matches(r) {
		return d.delay
	}
	d.stall = nil
	if s.Arrived != nil {
		s.Arrived()
	}
	if s.Began != nil {
		close(s.Began)
	}
	return s.For
}
