package catalog

import (
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// userPrefix marks the extended attributes that programs may access. The others belong to the
// system and to this package.
const userPrefix = "user."

// CheckAttribute refuses an extended attribute that programs may not access.
func CheckAttribute(name string) error {
	if !strings.HasPrefix(name, userPrefix) || strings.ContainsRune(name, 0) {
		return fmt.Errorf("attribute %q: %w: only the user namespace is available", name, filesystem.ErrUnsupported)
	}
	return nil
}

// DiskAttribute holds the identity by which hosts know an image; see coordinator.DiskAttribute.
const DiskAttribute = "user.lunar.disk"

// DiskPrefix returns the start of the DiskAttribute of the image with that ID.
func DiskPrefix(id protocol.ImageID) string { return fmt.Sprintf("%016x ", uint64(id)) }

// copyMetadata gives the file that will replace the image at p that image's owner, permissions,
// attributes of programs, and identity.
func (tr *Tree) copyMetadata(to *os.File, p string) error {
	old, _, err := LookUp(tr.fs, protocol.Meta{}, p)
	if err != nil {
		return err
	}
	st, err := filesystem.StatAt(int(to.Fd()), "", p)
	if err != nil {
		return err
	}
	names, err := tr.fs.ReadXattrs(p, filesystem.ListXattrs)
	if err != nil {
		return err
	}
	for name := range strings.SplitSeq(string(names), "\x00") {
		if CheckAttribute(name) != nil {
			continue
		}
		value, err := tr.fs.ReadXattrs(p, func(f *os.File, buf []byte) (int, error) {
			return filesystem.GetXattr(f, name, buf)
		})
		if err != nil {
			return err
		}
		if rest, ok := strings.CutPrefix(string(value), DiskPrefix(old.ID)); ok && name == DiskAttribute {
			value = []byte(DiskPrefix(st.ID) + rest)
		}
		if err := unix.Fsetxattr(int(to.Fd()), name, value, 0); err != nil {
			return fmt.Errorf("keep attribute %s: %w", name, err)
		}
	}
	return filesystem.SetOwnerAndMode(to, protocol.NewFile{Mode: old.Mode &^ (unix.S_ISUID | unix.S_ISGID), UID: old.UID, GID: old.GID})
}
