package namespace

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
func (ns *Namespace) Attribute(_ context.Context, p, name string) (value []byte, err error) {
	if err := catalog.CheckAttribute(name); err != nil {
		return nil, err
	}
	err = ns.vol.ReadEntry(p, "read an attribute of", func() error {
		value, err = ns.fs.ReadXattrs(p, func(f *os.File, buf []byte) (int, error) {
			return filesystem.GetXattr(f, name, buf)
		})
		return err
	})
	return value, err
}

// Attributes lists the names that Attribute takes.
func (ns *Namespace) Attributes(_ context.Context, p string) (names []string, err error) {
	err = ns.vol.ReadEntry(p, "list the attributes of", func() error {
		all, err := ns.fs.ReadXattrs(p, filesystem.ListXattrs)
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
func (ns *Namespace) ChangeAttribute(ctx context.Context, m protocol.Meta, p string, a protocol.AttributeChange) error {
	if err := catalog.CheckAttribute(a.Name); err != nil {
		return err
	}
	if a.Name == catalog.DiskAttribute && !a.Remove {
		return ns.setDiskIdentity(ctx, m, p, a.Value)
	}
	return ns.changeInode(ctx, m, p, "change an attribute of", func(f *os.File) error {
		defer ns.vol.AttributeGeneration.Add(1)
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

// setDiskIdentity stores an image's catalog.DiskAttribute durably.
func (ns *Namespace) setDiskIdentity(ctx context.Context, m protocol.Meta, p string, value []byte) error {
	return ns.vol.ChangeAndExplain(ctx, m, "image "+p, "store its identity", func() error {
		f, st, err := ns.fs.OpenImage(p)
		if err != nil {
			return err
		}
		defer func() { _ = f.Close() }()
		if m.Image != 0 && m.Image != st.ID {
			return filesystem.ErrNotFound
		}
		if err := ns.departures.AdmitChange(ctx, p, st.ID); err != nil {
			return err
		}
		set := func() error { return unix.Fsetxattr(int(f.Fd()), catalog.DiskAttribute, value, 0) }
		return errors.Join(ns.fs.Unsealed(f, set), filesystem.SyncFile(f))
	})
}
