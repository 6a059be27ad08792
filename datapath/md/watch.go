package md

import (
	"bytes"
	"fmt"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// Watch tells a gate whether md still writes to another leg. It is safe for concurrent use.
type Watch struct {
	mu        sync.RWMutex // keeps Close from freeing the descriptor's number during a read
	fd        int
	wasInSync atomic.Bool
}

// Watch begins to watch a leg that is a member. Any process may call it. A leg that is removed and added again needs a
// new Watch.
func (a Array) Watch(legPath string) (*Watch, error) {
	folder, err := memberFolder(legPath)
	if err != nil {
		return nil, err
	}
	fd, err := unix.Open(a.attribute(folder+"/state"), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("watch %s in %s: %w", legPath, a, err)
	}
	return &Watch{fd: fd}, nil
}

// InUse reports whether the member is being recovered or is in sync. It is false once md has failed or removed the
// member, after Stop or Close, and after any error. md marks a member as failed before the first write skips it.
//
// It costs one pread, for which the kernel takes none of md's locks. It allocates no memory.
func (w *Watch) InUse() bool {
	wasInSync := w.wasInSync.Load() // before the read, which may precede the end of the recovery
	var text [128]byte
	w.mu.RLock()
	n, err := unix.Pread(w.fd, text[:], 0)
	w.mu.RUnlock()
	if err != nil {
		return false
	}
	state := parseMemberState(text[:n])
	if state == InSync {
		w.wasInSync.Store(true)
	}
	// A member that was in sync and is behind now has been failed in between, and revived by another program.
	return state == InSync || (state == Behind && !wasInSync)
}

// Close releases the descriptor.
func (w *Watch) Close() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	fd := w.fd
	w.fd = -1
	return unix.Close(fd)
}

// parseMemberState reads a member's flags. The flag "faulty" says too little: the kernel also shows it for a working
// member whose bad blocks it has yet to record. A member that has really failed is neither in sync nor a spare. After a
// write error, md skips a member's bad blocks when it writes, so that counts as a failure too. md then sets both
// write_error and want_replacement, while ResyncWatch sets only the former.
func parseMemberState(text []byte) MemberState {
	switch {
	case bytes.Contains(text, []byte("want_replacement")):
		return Failed
	case bytes.Contains(text, []byte("in_sync")):
		return InSync
	case bytes.Contains(text, []byte("spare")):
		return Behind
	}
	return Failed
}
