package gateproc

import (
	"context"
	"errors"
	"io"
	"net/netip"
	"os"
	"slices"

	"lunar/datapath/gate"
	"lunar/datapath/gate/link"
	"lunar/datapath/gate/machine"
	"lunar/datapath/md"
)

// ArrayOptions describe the gates of one term. The last three are those of gate.Options, and the callbacks run in this
// process.
type ArrayOptions struct {
	VolumeID string
	Term     uint64 // for link.Hello
	Slowdown int
	Drop     func(ctx context.Context, name string, cause machine.Cause) machine.Outcome
	Mark     func(ctx context.Context) machine.Outcome
}

// Target says where a copy is.
type Target struct {
	Name    string // of the gate
	Node    string
	Copy    string         // as given to OpenCopy on that node
	Address netip.AddrPort // unless Node is this node
}

// Leg is the nbd device of a copy; see gate.Leg.
type Leg struct {
	Path string
	// Socket stays the caller's, as the duplicate for TearDown. Close it after Remove or Close, and only then
	// disconnect the device.
	Socket   *os.File
	DiskSize int64
	Current  bool
}

// Array is a gate.Array in the process. Its methods have the same contracts, and identify a gate by its name. If a call's
// context ends, the call may still take effect.
type Array struct {
	process *Process
	id      uint64
	options ArrayOptions
	turn    semaphore // of the calls that change a gate or a disk
	ctx     context.Context
	cancel  context.CancelCauseFunc
}

// NewArray returns an Array without gates. The caller must close it.
func (p *Process) NewArray(ctx context.Context, o ArrayOptions) (*Array, error) {
	if o.Drop == nil || o.Mark == nil {
		return nil, errors.New("an array needs Drop and Mark")
	}
	a := &Array{process: p, id: p.lastID.Add(1), options: o, turn: make(semaphore, 1)}
	_, err := a.call(ctx, nil, request{
		Op: opNewArray, Hello: link.Hello{Volume: o.VolumeID, Term: o.Term}, Slowdown: o.Slowdown,
		undo: &request{Op: opCloseArray, ID: a.id},
	})
	if err != nil {
		return nil, err
	}
	a.ctx, a.cancel = context.WithCancelCause(context.Background())
	p.arrays.Store(a.id, a)
	go a.awaitEnd()
	return a, nil
}

func (a *Array) call(ctx context.Context, turn semaphore, r request) (reply, error) {
	r.ID = a.id
	return a.process.control.call(ctx, turn, r)
}

func (a *Array) change(ctx context.Context, r request) error {
	_, err := a.call(ctx, a.turn, r)
	return err
}

func (a *Array) awaitEnd() {
	_, err := a.call(a.ctx, nil, request{Op: opAwaitEnd})
	a.cancel(err)
}

// Done is closed when the term must end, which includes the loss of the process, and by Close.
func (a *Array) Done() <-chan struct{} { return a.ctx.Done() }

// Err returns nil until Done is closed, and then the reason.
func (a *Array) Err() error { return context.Cause(a.ctx) }

// Close closes all gates. After an error they may still be running, so their legs must not be disconnected.
func (a *Array) Close(ctx context.Context) error {
	a.cancel(gate.ErrClosed)
	a.process.arrays.Delete(a.id)
	_, err := a.call(ctx, nil, request{Op: opCloseArray})
	return err
}

// Open opens a session with a copy, and returns its disk. After an error there is no new gate, even if ctx has ended.
func (a *Array) Open(ctx context.Context, t Target) (link.Disk, error) {
	answer, err := a.call(ctx, a.turn, request{
		Op: opOpen, Target: t, undo: &request{Op: opRemove, ID: a.id, Gate: t.Name},
	})
	return answer.Disk, err
}

// Attach begins to serve the leg of an open copy that has md's metadata.
func (a *Array) Attach(ctx context.Context, name string, l Leg) error {
	return a.change(ctx, request{
		Op: opAttach, Gate: name, Path: l.Path, Size: l.DiskSize, Current: l.Current, socket: l.Socket,
	})
}

// Cover applies rules 3 and 4 to a copy that md has recovered.
func (a *Array) Cover(ctx context.Context, name string) error {
	return a.change(ctx, request{Op: opCover, Gate: name})
}

// Drop drops a copy that has a leg, and returns nil once its gate fails all requests, or else machine.ErrLastCopy.
func (a *Array) Drop(ctx context.Context, name string) error {
	return a.change(ctx, request{Op: opDrop, Gate: name})
}

// Remove closes the gate of a copy that cannot be current.
func (a *Array) Remove(ctx context.Context, name string) error {
	return a.change(ctx, request{Op: opRemove, Gate: name})
}

// Status describes the gates as they are at some time during the call.
func (a *Array) Status(ctx context.Context) ([]gate.Status, error) {
	answer, err := a.call(ctx, nil, request{Op: opStatus})
	return answer.Gates, err
}

// Disk returns an open copy's disk, for its metadata, until ctx ends. It refuses writes once the copy has a leg.
func (a *Array) Disk(ctx context.Context, name string) md.Disk { return disk{ctx, a, name} }

type disk struct {
	ctx   context.Context
	array *Array
	name  string
}

func (d disk) ReadAt(p []byte, offset int64) (n int, err error) {
	for part := range slices.Chunk(p, link.MaxTransfer) {
		answer, err := d.array.call(d.ctx, nil, request{
			Op: opRead, Gate: d.name, Offset: offset + int64(n), Size: int64(len(part)),
		})
		n += copy(part, answer.Data)
		if err != nil {
			return n, err
		}
		if len(answer.Data) < len(part) {
			return n, io.EOF
		}
	}
	return n, nil
}

func (d disk) WriteAt(p []byte, offset int64) (n int, err error) {
	for part := range slices.Chunk(p, link.MaxTransfer) {
		r := request{Op: opWrite, Gate: d.name, Offset: offset + int64(n), Data: part}
		if err := d.array.change(d.ctx, r); err != nil {
			return n, err
		}
		n += len(part)
	}
	return n, nil
}
