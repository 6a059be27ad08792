package coordinator

import (
	"bytes"
	"context"
	"errors"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// Attribute returns the value of an extended attribute of the entry at p, or ENODATA.
func (c *Coordinator) Attribute(_ context.Context, p, name string) (value []byte, err error) {
	if err := catalog.CheckAttribute(name); err != nil {
		return nil, err
	}
	err = c.vol.ReadEntry(p, "read an attribute of", func() error {
		value, err = c.fs.ReadXattrs(p, func(f *os.File, buf []byte) (int, error) {
			return filesystem.GetXattr(f, name, buf)
		})
		return err
	})
	return value, err
}

// Attributes lists the names that Attribute takes.
func (c *Coordinator) Attributes(_ context.Context, p string) (names []string, err error) {
	err = c.vol.ReadEntry(p, "list the attributes of", func() error {
		all, err := c.fs.ReadXattrs(p, filesystem.ListXattrs)
		for name := range strings.SplitSeq(string(all), "\x00") {
			if catalog.CheckAttribute(name) == nil {
				names = append(names, name)
			}
		}
		return err
	})
	return names, err
}

// ChangeAttribute sets or removes an extended attribute, durably.
func (c *Coordinator) ChangeAttribute(ctx context.Context, m protocol.Meta, p string, a protocol.AttributeChange) error {
	if err := catalog.CheckAttribute(a.Name); err != nil {
		return err
	}
	if a.Name == DiskAttribute && !a.Remove {
		return c.setDiskIdentity(ctx, m, p, a.Value)
	}
	return c.changeInode(ctx, m, p, "change an attribute of", func(f *os.File) error {
		if a.Remove {
			err := filesystem.RemoveXattrNow(f, a.Name)
			if m.Retry && errors.Is(err, unix.ENODATA) {
				return nil // an earlier try did it
			}
			return err
		}
		flags := 0
		if a.Create {
			flags = unix.XATTR_CREATE
		} else if a.Exists {
			flags = unix.XATTR_REPLACE
		}
		err := unix.Setxattr(filesystem.ProcPath(f), a.Name, a.Value, flags)
		if m.Retry && errors.Is(err, unix.EEXIST) {
			if same, readErr := hasAttribute(f, a); same || readErr != nil {
				return readErr
			}
		}
		return err
	})
}

// hasAttribute reports whether an attribute has its new value already.
func hasAttribute(f *os.File, a protocol.AttributeChange) (bool, error) {
	buf := make([]byte, filesystem.MaxXattr)
	n, err := unix.Getxattr(filesystem.ProcPath(f), a.Name, buf)
	return err == nil && bytes.Equal(buf[:n], a.Value), err
}
