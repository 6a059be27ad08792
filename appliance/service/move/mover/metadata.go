package mover

import (
	"context"
	"errors"
	"io/fs"
	"path"
	"strings"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator"
	"lunar/datapath/protocol"
)

// copyMetadata gives the copy the image's attributes, identity, owner, permissions and times.
func (a *moveAttempt) copyMetadata(ctx context.Context, at string, id protocol.ImageID) error {
	from := a.move.From.Path
	names, err := a.from.io.Attributes(ctx, from)
	for i := 0; i < len(names) && err == nil; i++ {
		err = a.copyAttribute(ctx, at, id, names[i])
	}
	if err != nil {
		return err
	}
	f, err := a.from.io.File(ctx, from)
	if err != nil {
		return err
	}
	return a.to.io.ChangeFile(ctx, at, id, protocol.FileChange{
		Mode: &f.Mode, UID: &f.UID, GID: &f.GID, Accessed: &f.Accessed, Modified: &f.Modified,
	})
}

func (a *moveAttempt) copyAttribute(ctx context.Context, at string, id protocol.ImageID, name string) error {
	if name == coordinator.DiskAttribute { // its value names the file and the disk
		identities := a.svc.deps.Identities
		disk, err := identities.StoredDiskID(ctx, a.from.volume.Name(), a.move.From.Path)
		if err != nil || disk.NAA == "" {
			return err
		}
		return identities.StoreDiskID(ctx, a.to.volume.Name(), at, disk)
	}
	value, err := a.from.io.Attribute(ctx, a.move.From.Path, name)
	if err != nil {
		return err
	}
	err = a.to.io.ChangeAttribute(ctx, at, id, protocol.AttributeChange{Name: name, Value: value})
	if errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.E2BIG) {
		return fatal("volume %s has no space for the image's attribute %q", a.to.volume.Name(), name)
	}
	return err
}

// makeFolders makes those above the new name that are missing. Each is like the source's folder of that path, or
// else like the one that has the image, so that nobody gets at it who could not before.
func (a *moveAttempt) makeFolders(ctx context.Context) error {
	parts := strings.Split(a.move.To.Path, "/")
	for n := 1; n < len(parts); n++ {
		folder := path.Join(parts[:n]...)
		switch f, err := a.to.io.File(ctx, folder); {
		case isAbsent(err):
		case err != nil:
			return err
		case !isFolder(&f):
			return unix.ENOTDIR
		default:
			continue
		}
		like, err := a.from.io.File(ctx, folder)
		if err != nil || !isFolder(&like) {
			above, _ := path.Split(a.move.From.Path)
			like, err = a.from.io.File(ctx, strings.TrimSuffix(above, "/"))
		}
		if err == nil {
			err = a.to.io.MakeFile(ctx, folder, protocol.NewFile{Mode: like.Mode, UID: like.UID, GID: like.GID})
		}
		if err != nil && !errors.Is(err, fs.ErrExist) { // by another move
			return err
		}
	}
	return nil
}

// explainTaken ends the move if err, which is nil for a file that was found, says that the new name is not free.
func (a *moveAttempt) explainTaken(err error) error {
	if err == nil || errors.Is(err, fs.ErrExist) || !isAbsent(err) && unlessUnreachable(err) == nil {
		return fatal("%s/%s already exists, or its parent is not a folder", a.to.volume.Name(), a.move.To.Path)
	}
	return err
}
