package destination

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/encryption"
	"lunar/datapath/layout"
)

type readAtFunc func(p []byte, off int64) (int, error)

// ReadAt implements io.ReaderAt.
func (f readAtFunc) ReadAt(p []byte, off int64) (int, error) { return f(p, off) }

// CheckRandomAccess refuses a store that can only stream whole files.
func CheckRandomAccess(s Store) error {
	switch s := s.(type) {
	case *folderStore, *rcloneStore:
		return nil
	case *encryptingStore:
		return CheckRandomAccess(s.Store)
	}
	return api.Errorf(api.Invalid, "a backup in restic cannot be mapped, because restic reads only whole files").
		WithHint("restore the image under another name: lunarctl backup restore VOLUME/PATH --as VOLUME/PATH")
}

// ReadAhead returns how much of a file is worth reading at once, or 0 if small reads are cheap.
func ReadAhead(s Store) int64 {
	switch s := s.(type) {
	case *rcloneStore:
		return minRange
	case *encryptingStore:
		return ReadAhead(s.Store)
	}
	return 0
}

// OpenRandom opens an image's file for reads at any offset. The file stays open until the store is closed, and its
// reads count as calls of the store.
func OpenRandom(ctx context.Context, s Store, name string) (io.ReaderAt, error) {
	switch s := s.(type) {
	case *folderStore:
		return s.openRandom(ctx, name)
	case *rcloneStore:
		return s.openRandom(ctx, name), nil
	case *encryptingStore:
		return s.openRandom(ctx, name)
	}
	return nil, CheckRandomAccess(s)
}

func (s *folderStore) openRandom(ctx context.Context, name string) (io.ReaderAt, error) {
	var f *os.File
	if err := s.do(ctx, func() (err error) { f, err = s.openCurrent(name, ""); return err }); err != nil {
		return nil, err
	}
	return readAtFunc(func(p []byte, off int64) (int, error) {
		own := make([]byte, len(p)) // an abandoned read must not reach the caller's buffer
		var n int
		err := s.do(ctx, func() (err error) { n, err = f.ReadAt(own, off); return err })
		if err != nil && !errors.Is(err, io.EOF) {
			return 0, err
		}
		return copy(p, own[:n]), err
	}), nil
}

func (s *encryptingStore) openRandom(ctx context.Context, name string) (io.ReaderAt, error) {
	key, err := s.keyOf(ctx, path.Dir(name))
	if err != nil {
		return nil, err
	}
	stored, err := OpenRandom(ctx, s.Store, s.StoredName(name))
	if err != nil || key == nil {
		return stored, err
	}
	header := make([]byte, encryption.LUKSHeaderSize)
	if _, err := stored.ReadAt(header, 0); err != nil {
		return nil, fmt.Errorf("read %s: %w", name, err)
	}
	container, err := key.Unlock(header)
	if err != nil {
		return nil, s.explain(name, err)
	}
	return readAtFunc(func(p []byte, off int64) (int, error) {
		sectors := layout.Range{Off: off, Len: int64(len(p))}.Align(encryption.SectorSize)
		buf := make([]byte, sectors.Len)
		n, err := stored.ReadAt(buf, encryption.LUKSHeaderSize+sectors.Off)
		buf = buf[:n-n%encryption.SectorSize]
		container.Decrypt(buf, buf, sectors.Off)
		return copy(p, buf[min(off-sectors.Off, int64(len(buf))):]), err
	}), nil
}
