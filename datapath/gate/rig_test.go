package gate

import (
	"context"
	"errors"
	"net"
	"os"
	"slices"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/datapath/gate/copyserver"
	"lunar/datapath/gate/link"
	"lunar/datapath/gate/machine"
	"lunar/datapath/md"
	"lunar/internal/eventually"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func socketPair(t testing.TB) (a, b net.Conn) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	must(t, err)
	return asConn(t, os.NewFile(uintptr(pair[0]), "a")), asConn(t, os.NewFile(uintptr(pair[1]), "b"))
}

func asConn(t testing.TB, f *os.File) net.Conn {
	defer f.Close()
	conn, err := net.FileConn(f)
	must(t, err)
	return conn
}

// rig has the gates of one array, their copy servers, and a record in memory. Copy "a" is local.
type rig struct {
	*Array
	t *testing.T

	mu       sync.Mutex
	servers  map[string]*copyserver.Server
	conns    map[string]net.Conn
	current  []string
	causes   []machine.Cause // of all attempts to drop
	marks    int
	down     bool // the database is unreachable
	termOver bool
	cutOff   bool // the remote copies are unreachable
}

func newRig(t *testing.T, limits machine.Limits) *rig {
	r := &rig{t: t, servers: map[string]*copyserver.Server{}, conns: map[string]net.Conn{}}
	r.startTerm(limits)
	return r
}

func (r *rig) startTerm(limits machine.Limits) {
	r.Array = newArray(Options{Array: array, Dial: r.dial, Drop: r.drop, Mark: r.markBitmap}, limits)
	r.t.Cleanup(r.Array.Close)
}

func (r *rig) locked(f func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	f()
}

func (r *rig) serve(name, path string) {
	server, err := copyserver.Open(copyserver.Options{
		Path: path, Volume: volumeID, Copy: name,
		Confirm: func(context.Context, link.Hello, string) error { return nil },
	})
	must(r.t, err)
	r.t.Cleanup(func() { must(r.t, server.Close(context.Background())) })
	r.locked(func() { r.servers[name] = server })
}

func (r *rig) dial(ctx context.Context, name string) (link.Session, error) {
	r.mu.Lock()
	server, cutOff := r.servers[name], r.cutOff
	r.mu.Unlock()
	admit := func(ctx context.Context, h link.Hello) (link.Session, error) { return server.Admit(ctx, h, "a") }
	hello := link.Hello{Volume: volumeID, Copy: name, Term: 1}
	if name == "a" {
		return admit(ctx, hello)
	}
	if cutOff {
		return nil, errors.New("no route")
	}
	near, far := socketPair(r.t)
	r.locked(func() { r.conns[name] = far })
	go link.Serve(r.t.Context(), far, admit)
	return link.Connect(ctx, near, hello)
}

func (r *rig) breakLink(name string) { r.locked(func() { r.conns[name].Close() }) }

func (r *rig) drop(_ context.Context, name string, cause machine.Cause) machine.Outcome {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.causes = append(r.causes, cause)
	switch {
	case r.down:
		return machine.Unknown
	case r.termOver:
		return machine.TermOver
	case slices.Equal(r.current, []string{name}):
		return machine.LastCopy
	}
	r.current = slices.DeleteFunc(r.current, func(c string) bool { return c == name })
	return machine.Recorded
}

func (r *rig) markBitmap(context.Context) machine.Outcome {
	r.locked(func() { r.marks++ })
	return machine.Recorded
}

// format opens a copy, and gives it new metadata.
func (r *rig) format(name string, slot int) {
	_, err := r.Open(r.t.Context(), name)
	must(r.t, err)
	d, err := r.Disk(r.t.Context(), name)
	must(r.t, err)
	must(r.t, md.Format(d, md.Copy{
		VolumeID: volumeID, DiskID: uint64(name[0]), DiskSize: diskSize, Size: arraySize, Slot: slot,
	}))
	if slot != md.Spare {
		r.locked(func() { r.current = append(r.current, name) })
	}
}

func (r *rig) isCurrent(name string) (is bool) {
	r.locked(func() { is = slices.Contains(r.current, name) })
	return is
}

func (r *rig) status(name string) Status {
	all := r.Status()
	return all[slices.IndexFunc(all, func(s Status) bool { return s.Copy == name })]
}

func (r *rig) awaitState(name string, state machine.State, cause machine.Cause) {
	r.t.Helper()
	eventually.True(r.t, name+" is "+string(state), func() bool { return r.status(name).State == state })
	if s := r.status(name); s.Cause != cause {
		r.t.Fatalf("%+v, want the cause %q", s, cause)
	}
}

// awaitAttempts returns after n further attempts to drop a copy.
func (r *rig) awaitAttempts(n int) {
	r.t.Helper()
	r.locked(func() { n += len(r.causes) })
	eventually.True(r.t, "attempts to drop", func() (enough bool) {
		r.locked(func() { enough = len(r.causes) >= n })
		return enough
	})
}

// recordIsUntouched checks that no gate has asked for a drop or a mark.
func (r *rig) recordIsUntouched() {
	r.t.Helper()
	r.locked(func() {
		if len(r.causes) > 0 || r.marks > 0 {
			r.t.Errorf("drops for %q, and %d marks", r.causes, r.marks)
		}
	})
}
