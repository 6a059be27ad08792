package destination

import (
	"context"
	"io/fs"
	"path"
	"strings"

	"golang.org/x/sys/unix"
)

// Try checks, without changing anything, that s can be listed, that a folder can be written to, and that
// the options and the password fit what it has of the volume with that ID.
func Try(ctx context.Context, s Store, volumeID string) error {
	if _, err := s.List(ctx); err != nil {
		return err
	}
	encrypting, ok := s.(*encryptingStore)
	if !ok {
		return nil
	}
	own := "new-" + volumeID
	for _, e := range encrypting.stored {
		if strings.HasSuffix(path.Dir(e.Name), "-"+volumeID) {
			own = path.Dir(e.Name)
		}
	}
	if err := encrypting.admit(ctx, own); err != nil {
		return err
	}
	folder, ok := encrypting.Store.(*folderStore)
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
