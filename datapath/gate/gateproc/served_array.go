package gateproc

import (
	"context"
	"fmt"
	"io"
	"sync"

	"lunar/datapath/gate"
	"lunar/datapath/gate/link"
	"lunar/datapath/gate/machine"
	"lunar/datapath/md"
)

// servedArray is the process's side of an Array.
type servedArray struct {
	*gate.Array
	server *server
	hello  link.Hello // without Copy

	mu      sync.Mutex        // guards targets
	targets map[string]Target // of the open gates, for the replacement of a session
}

func newServedArray(s *server, id uint64, hello link.Hello, slowdown int) *servedArray {
	g := &servedArray{server: s, hello: hello, targets: map[string]Target{}}
	g.Array = gate.New(gate.Options{
		Array:    md.ArrayOf(hello.Volume),
		Slowdown: slowdown,
		Dial:     g.dial,
		Drop: func(ctx context.Context, name string, cause machine.Cause) machine.Outcome {
			return g.record(ctx, request{Op: opRecordDrop, ID: id, Gate: name, Cause: cause})
		},
		Mark: func(ctx context.Context) machine.Outcome { return g.record(ctx, request{Op: opRecordMark, ID: id}) },
	})
	return g
}

func (g *servedArray) record(ctx context.Context, r request) machine.Outcome {
	answer, err := g.server.lunard.call(ctx, nil, r)
	if err != nil {
		return machine.Unknown
	}
	return answer.Outcome
}

func (g *servedArray) dial(ctx context.Context, name string) (link.Session, error) {
	g.mu.Lock()
	t := g.targets[name]
	g.mu.Unlock()
	h := g.hello
	h.Copy = t.Copy
	if t.Node == g.server.ownName() {
		return g.server.admit(ctx, h, t.Node)
	}
	return g.server.network.dial(ctx, t, h)
}

func (g *servedArray) handle(ctx context.Context, r request) (answer reply, err error) {
	switch r.Op {
	case opAwaitEnd:
		err = g.awaitEnd(ctx)
	case opStatus:
		answer.Gates = g.Status()
	case opOpen:
		answer.Disk, err = g.open(ctx, r.Target)
	case opRead, opWrite:
		answer.Data, err = g.useDisk(ctx, r)
	case opAttach:
		err = g.attach(ctx, r)
	case opCover:
		err = g.Cover(r.Gate)
	case opDrop:
		err = g.Drop(ctx, r.Gate)
	case opRemove:
		if err = g.Remove(r.Gate); err == nil {
			g.forget(r.Gate)
		}
	default:
		err = fmt.Errorf("unknown operation %q", r.Op)
	}
	return answer, err
}

// awaitEnd returns why the term or the call has ended.
func (g *servedArray) awaitEnd(ctx context.Context) error {
	select {
	case <-g.Done():
		return g.Err()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (g *servedArray) open(ctx context.Context, t Target) (link.Disk, error) {
	g.mu.Lock()
	_, isOpen := g.targets[t.Name]
	if !isOpen {
		g.targets[t.Name] = t
	}
	g.mu.Unlock()
	if isOpen {
		return link.Disk{}, fmt.Errorf("the copy on node %s is open already", t.Node)
	}
	d, err := g.Open(ctx, t.Name)
	if err != nil {
		g.forget(t.Name)
	}
	return d, err
}

func (g *servedArray) forget(name string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.targets, name)
}

func (g *servedArray) attach(ctx context.Context, r request) error {
	if r.socket == nil {
		return fmt.Errorf("attach %s: it has no socket", r.Path)
	}
	socket, err := takeSocket(r.socket)
	if err != nil {
		return fmt.Errorf("attach %s: %w", r.Path, err)
	}
	return g.Attach(ctx, r.Gate, gate.Leg{Path: r.Path, Socket: socket, DiskSize: r.Size, Current: r.Current})
}

// useDisk returns the data of a read, which is short at the end of the disk.
func (g *servedArray) useDisk(ctx context.Context, r request) ([]byte, error) {
	d, err := g.Disk(ctx, r.Gate)
	if err != nil {
		return nil, err
	}
	if r.Op == opWrite {
		_, err := d.WriteAt(r.Data, r.Offset)
		return nil, err
	}
	data := make([]byte, r.Size)
	n, err := d.ReadAt(data, r.Offset)
	if err == io.EOF { //nolint:errorlint // the error of a broken session wraps io.EOF too
		err = nil
	}
	return data[:n], err
}
