package coordinator

import (
	"bytes"
	"context"
	"runtime"

	"lunar/datapath/filesystem"
)

// AwaitExtentMap waits for the extent map of an image, or of an image of a snapshot.
func (c *Coordinator) AwaitExtentMap(ctx context.Context, p string) error {
	f, _, err := c.vol.Tree.OpenImageOrSnapshot(p)
	if err != nil {
		return err
	}
	defer f.Close()
	return c.maps.Await(ctx, f)
}

// WaitsForMap reports whether a goroutine of this process waits for an extent map where it can be interrupted.
func (*Coordinator) WaitsForMap() bool {
	stacks := make([]byte, 1<<20)
	return bytes.Contains(stacks[:runtime.Stack(stacks, true)], []byte(".AwaitEvent("))
}

// NeedsWriteback reports whether a long read of an image's extent map would have to wait.
func (c *Coordinator) NeedsWriteback(p string) (bool, error) {
	f, _, err := c.vol.Tree.OpenImageOrSnapshot(p)
	if err != nil {
		return false, err
	}
	defer f.Close()
	x, err := c.fs.OpenExtentMap(f)
	if err != nil {
		return false, err
	}
	defer x.Close()
	ended, end := context.WithCancel(context.Background())
	end()
	return x.AwaitWriteback(ended) != nil, nil
}

// WaitsForResume reports whether a goroutine of this process waits because its read was stopped.
func (*Coordinator) WaitsForResume() bool { return GoroutineIsIn(".awaitMapRead(", ".awaitMapState(") }

// GoroutineIsIn reports whether the stack of one goroutine has both functions.
func GoroutineIsIn(outer, inner string) bool {
	stacks := make([]byte, 4<<20)
	for stack := range bytes.SplitSeq(stacks[:runtime.Stack(stacks, true)], []byte("\n\n")) {
		if bytes.Contains(stack, []byte(outer)) && bytes.Contains(stack, []byte(inner)) {
			return true
		}
	}
	return false
}

// IsShutDown reports whether Shutdown has taken effect.
func (c *Coordinator) IsShutDown() bool {
	if !c.term.IsDown() {
		return false
	}
	var ended bool
	root, err := c.fs.Root().SyscallConn()
	if err == nil { // Control keeps a concurrent unmount from closing the descriptor
		err = root.Control(func(uintptr) { ended = filesystem.CheckLog(c.fs.Root()) != nil })
	}
	return ended || err != nil
}

// LockNames locks the namespace until unlock is called.
func (c *Coordinator) LockNames() (unlock func()) {
	c.vol.NamesMu.Lock()
	return c.vol.NamesMu.Unlock
}
