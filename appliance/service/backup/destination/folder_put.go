package destination

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"os"
	"path"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
)

// A file is synced and gets a checkpoint whenever it has grown by an eighth, within these bounds.
const (
	minCheckpointGap = 4 << 20
	maxCheckpointGap = 128 << 20
)

// partialFile is a file that Put writes. Its system calls run in folderStore.do or start.
type partialFile struct {
	store      *folderStore
	name       string
	file       *os.File
	at, synced int64
}

// Put implements Store. It continues an interrupted file at its last checkpoint.
func (s *folderStore) Put(ctx context.Context, name string, c Content, verify func(io.Reader) error) (string, error) {
	f := &partialFile{store: s, name: name}
	if err := f.writeAll(ctx, c); err != nil {
		if api.CodeOf(err) == api.Full { // the caller may delete the file, which frees no space while it is open
			_ = s.do(ctx, f.closeIfOpen)
		}
		return "", err
	}
	// A file that fails its verification loses its checkpoint too, and is written again.
	err := readBack(ctx, s, name, partSuffix, verify)
	checkpoint := Entry{Name: name, Version: checkpointSuffix}
	if removed := s.do(ctx, func() error { return s.removeEntry(checkpoint) }); err == nil {
		err = removed
	}
	if err != nil {
		return "", err
	}
	return "", s.do(ctx, func() error { return errors.Join(s.moveIntoPlace(name), s.syncFolder(path.Dir(name))) })
}

// writeAll opens, writes, syncs and closes the file. A failure leaves the file open, since the server may be down.
func (f *partialFile) writeAll(ctx context.Context, c Content) error {
	if err := f.store.do(ctx, func() error { return f.open(c) }); err != nil {
		return err
	}
	if err := f.copyFrom(ctx, c); err != nil {
		return err
	}
	return f.store.do(ctx, f.finish)
}

func (f *partialFile) closeIfOpen() error {
	if !f.store.files[f.file] {
		return nil
	}
	return f.store.closePart(f.file)
}

// copyFrom appends the rest of c. Each chunk is written while the next one is made.
func (f *partialFile) copyFrom(ctx context.Context, c Content) error {
	wait := func() error { return nil }
	for left := c.Size() - f.at; left > 0; {
		chunk, err := c.Next()
		if failed := cmp.Or(wait(), err, context.Cause(ctx)); failed != nil {
			return failed
		}
		left -= int64(len(chunk))
		checkpoint := c.Checkpoint()
		wait = f.store.start(ctx, func() error { return f.write(chunk, checkpoint) })
	}
	return wait()
}

func (f *partialFile) open(c Content) (err error) {
	if f.file, err = f.store.openPart(f.name); err != nil {
		return err
	}
	info, err := f.file.Stat()
	if err != nil {
		return err
	}
	start := c.Checkpoint()
	checkpoint, _ := f.store.root.ReadFile(f.name + checkpointSuffix)
	if f.at = c.Resume(checkpoint); f.at > info.Size() {
		f.at = c.Resume(start)
	}
	f.synced = f.at
	return f.truncate()
}

func (f *partialFile) truncate() error {
	if err := f.store.checkLock(); err != nil {
		return err
	}
	return f.file.Truncate(f.at)
}

func (f *partialFile) sync() error {
	err := errors.Join(f.truncate(), f.file.Sync())
	dropCache(f.file)
	f.synced = f.at
	return err
}

// finish syncs and closes the file.
func (f *partialFile) finish() error {
	if err := f.sync(); err != nil {
		return err
	}
	return f.store.closePart(f.file)
}

// write appends a chunk, leaving holes for its zeroes.
func (f *partialFile) write(chunk, checkpoint []byte) error {
	err := EachNonZero(chunk, func(p []byte, off int64) error {
		_, err := f.file.WriteAt(p, f.at+off)
		return err
	})
	// The disk begins at once, so that the next sync has little to wait for.
	_ = unix.SyncFileRange(int(f.file.Fd()), f.at, int64(len(chunk)), unix.SYNC_FILE_RANGE_WRITE)
	f.at += int64(len(chunk))
	if err != nil || f.at-f.synced < min(max(f.at/8, minCheckpointGap), maxCheckpointGap) {
		return err
	}
	if err := f.sync(); err != nil {
		return err
	}
	// Checkpoints are overwritten in place: that needs no space, and a kill leaves no empty file.
	const checkpointSize = 512
	out, err := f.store.root.OpenFile(f.name+checkpointSuffix, os.O_WRONLY|os.O_CREATE|f.store.writeFlags, 0o600)
	if err != nil {
		return err
	}
	_, err = out.Write(append(checkpoint, bytes.Repeat([]byte{' '}, max(0, checkpointSize-len(checkpoint)))...))
	return errors.Join(err, out.Close())
}

// zeroBlock is the unit in which zeroes are detected.
var zeroBlock [64 << 10]byte

// EachNonZero calls use with each run of p's blocks of 64 KiB that are not all zeroes.
func EachNonZero(p []byte, use func(run []byte, off int64) error) error {
	for off := 0; off < len(p); off += len(zeroBlock) {
		start := off
		for off < len(p) && !bytes.HasPrefix(zeroBlock[:], p[off:min(len(p), off+len(zeroBlock))]) {
			off = min(len(p), off+len(zeroBlock))
		}
		if off == start {
			continue
		}
		if err := use(p[start:off], int64(start)); err != nil {
			return err
		}
	}
	return nil
}
