package filesystem

import (
	"os"

	"golang.org/x/sys/unix"

	"lunar/datapath/protocol"
)

// SealKeeper records the change times of files, to detect changes by other programs. It holds a second name of each such
// file. Both methods call change once, unless they fail.
type SealKeeper interface {
	// Unsealed runs a change that alters a file's change time.
	Unsealed(id protocol.ImageID, change func() error) error
	// Deleting is Unsealed for a change that takes a name away from the file on a user's behalf.
	Deleting(id protocol.ImageID, remove func() error) error
}

// UseSeals makes the mount's links, renames, removals and changes of hints go through the keeper. The caller calls it
// before any concurrent use.
func (m *Mount) UseSeals(keeper SealKeeper) { m.seals = keeper }

// sealedID returns the ID of the entry name in folder, or of folder itself if name is empty, if that may have a seal.
func (m *Mount) sealedID(folder *os.File, name string) (id protocol.ImageID, ok bool) {
	if m.seals == nil {
		return 0, false
	}
	st, id, err := statx(int(folder.Fd()), name) // after an error the change fails too
	return id, err == nil && st.Mode&unix.S_IFMT == unix.S_IFREG && st.Nlink > 1
}

// Unsealed runs a change that alters the change time of f, which may be open with O_PATH.
func (m *Mount) Unsealed(f *os.File, change func() error) error { return m.unsealed(f, "", change) }

func (m *Mount) unsealed(folder *os.File, name string, change func() error) error {
	if id, ok := m.sealedID(folder, name); ok {
		return m.seals.Unsealed(id, change)
	}
	return change()
}

func (m *Mount) deleting(folder *os.File, name string, remove func() error) error {
	if id, ok := m.sealedID(folder, name); ok {
		return m.seals.Deleting(id, remove)
	}
	return remove()
}
