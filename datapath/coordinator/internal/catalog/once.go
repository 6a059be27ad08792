package catalog

import (
	"fmt"
	"os"
	"sync"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// KeyAttribute holds the key of the call that made a file (Once). Only root sees it.
const KeyAttribute = "trusted.lunar.key"

// SizeAttribute holds the key of the last call that resized a file. The file system logs it right
// after the size and commits both together.
const SizeAttribute = "trusted.lunar.size"

// SetKey stores a call's key in an attribute of the file.
func SetKey(f *os.File, attribute string, key protocol.Key) error {
	if key == (protocol.Key{}) {
		return nil
	}
	if err := unix.Fsetxattr(int(f.Fd()), attribute, key[:], 0); err != nil {
		return fmt.Errorf("set %s: %w", attribute, err)
	}
	return nil
}

// madeBy reports whether the call with this key made the file.
func madeBy(f *os.File, key protocol.Key) (bool, error) { return HasKey(f, KeyAttribute, key) }

// HasKey reports whether an attribute of the file holds key, which must not be zero.
func HasKey(f *os.File, attribute string, key protocol.Key) (bool, error) {
	var has protocol.Key
	n, err := filesystem.GetXattr(f, attribute, has[:])
	return err == nil && n == len(has) && has == key && key != (protocol.Key{}), unlessUnset(err)
}

// The key that a change leaves on its file goes when somebody deletes, renames or resizes that
// file. A retry after that must not make the change again, so the keys are also recorded apart from
// the files: in memory, and for the next term in an attribute of the root. That needs no sync of
// its own: the file system logs it before any later change.
//
// The last change before a crash may thus be recognized only by the key on its file.
const (
	doneAttribute = "trusted.lunar.done"
	doneInMemory  = 16384
	doneOnDisk    = 64   // the attribute stays within half a block of 4 KiB
	doneBytes     = 4096 // size of the read buffer
)

// DoneChanges records the keys of completed changes.
type DoneChanges struct {
	mu           sync.Mutex // guards the fields below
	memory, disk protocol.DoneKeys
}

// Load reads what earlier terms recorded.
func (d *DoneChanges) Load(fs *filesystem.Mount) error {
	d.memory.Limit, d.disk.Limit = doneInMemory, doneOnDisk
	buf := make([]byte, doneBytes)
	n, err := filesystem.GetXattr(fs.Root(), doneAttribute, buf)
	if err != nil {
		return unlessUnset(err)
	}
	d.memory.Load(buf[:n])
	d.disk.Load(buf[:n])
	return nil
}

// Once runs a change, unless m is the retry of one that has succeeded, or may have
// (protocol.ErrForgotten). The namespace stays locked from the change's effect until once returns.
func (d *DoneChanges) Once(fs *filesystem.Mount, m protocol.Meta, change func() error) error {
	if m.Retry {
		d.mu.Lock()
		done, err := d.memory.Done(m.Key)
		d.mu.Unlock()
		if done || err != nil {
			return err
		}
	}
	if err := change(); err != nil {
		return err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.memory.Add(m.Key) && d.disk.Add(m.Key) {
		// A full volume may have no room for it. The next term then goes by the files' own keys.
		_ = unix.Fsetxattr(int(fs.Root().Fd()), doneAttribute, d.disk.Encode(), 0)
	}
	return nil
}
