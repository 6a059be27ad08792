package destination

import (
	"context"
	"io/fs"

	"golang.org/x/sys/unix"
)

// Try checks, without changing anything, that s can be listed and that a folder can be written to.
func Try(ctx context.Context, s Store) error {
	if _, err := s.List(ctx); err != nil {
		return err
	}
	folder, ok := s.(*folderStore)
	if !ok {
		return nil
	}
	return folder.do(ctx, func() error {
		if err := unix.Access(folder.path, unix.W_OK); err != nil {
			return &fs.PathError{Op: "write to", Path: folder.path, Err: err}
		}
		return nil
	})
}
