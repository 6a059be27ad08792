package host

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"

	"golang.org/x/sys/unix"
)

const (
	blockSize = 4096 // the first block holds the superblock of ext4 and of XFS
	chunkSize = 1 << 20
	// maxTemplate bounds the sparse file for mkfs. The file system grows once it is mounted.
	maxTemplate = 1 << 40
)

// unfinishedMark fills the first block of a disk while it is formatted. Other nodes and later
// releases look for it, so it must never change.
var unfinishedMark = bytes.Repeat([]byte("lunar-csi: formatting this disk\n"), blockSize/32)

// thinDisk is a disk that knows its unallocated ranges.
type thinDisk interface {
	io.ReaderAt
	io.WriterAt
	Sync() error
	// holeAt returns how many bytes from offset on are certainly unallocated.
	holeAt(offset int64) int64
}

// diskFormatter makes a file system atomically. An interrupted mkfs would leave a disk that cannot
// be told from one with damaged data. So mkfs works on a sparse file, which is copied in three
// durable steps: unfinishedMark, everything but the first block, and the first block.
type diskFormatter struct {
	disk    thinDisk
	size    int64
	buffer  []byte // chunkSize bytes, aligned for direct I/O
	scratch string // folder for the sparse file
}

// ensure returns the type of the disk's file system. If the disk holds only zeroes or an unfinished
// format, it first makes one of type fsType.
func (f *diskFormatter) ensure(ctx context.Context, fsType string) (string, error) {
	first := f.buffer[:blockSize]
	if _, err := f.disk.ReadAt(first, 0); err != nil {
		return "", err
	}
	for _, name := range FileSystems() {
		if fs := fileSystems[name]; bytes.HasPrefix(first[fs.magicOffset:], []byte(fs.magic)) {
			return name, nil
		}
	}
	if err := f.makeBlank(ctx, bytes.Equal(first, unfinishedMark)); err != nil {
		return "", err
	}
	template, err := os.CreateTemp(f.scratch, "mkfs")
	if err != nil {
		return "", err
	}
	defer func() { _ = template.Close() }()
	if err := errors.Join(os.Remove(template.Name()), template.Truncate(min(f.size, maxTemplate)&^(blockSize-1))); err != nil {
		return "", err
	}
	mkfs := exec.CommandContext(ctx, "mkfs."+fsType, slices.Concat(fileSystems[fsType].mkfsFlags, []string{"/proc/self/fd/3"})...)
	mkfs.ExtraFiles = []*os.File{template}
	if err := run(mkfs.Args[0], mkfs); err != nil {
		return "", err
	}
	return fsType, f.install(template)
}

// makeBlank checks that the whole disk reads as zeroes. With unfinished it erases what it finds,
// except for the mark.
func (f *diskFormatter) makeBlank(ctx context.Context, unfinished bool) error {
	var offset int64
	if unfinished {
		offset = blockSize
	}
	for offset < f.size && ctx.Err() == nil {
		if hole := f.disk.holeAt(offset) &^ (chunkSize - 1); hole > 0 && offset > 0 {
			offset += hole
			continue
		}
		chunk := f.buffer[:min(chunkSize, f.size-offset)]
		if _, err := f.disk.ReadAt(chunk, offset); err != nil {
			return err
		}
		if !isZero(chunk) {
			if !unfinished {
				return fmt.Errorf("%w: the volume holds data, but neither ext4 nor XFS, and will not be formatted",
					ErrRefused)
			}
			clear(chunk)
			if _, err := f.disk.WriteAt(chunk, offset); err != nil {
				return err
			}
		}
		offset += int64(len(chunk))
	}
	return ctx.Err()
}

func isZero(p []byte) bool { return len(p) == 0 || p[0] == 0 && bytes.Equal(p[1:], p[:len(p)-1]) }

func (f *diskFormatter) install(template *os.File) error {
	if err := f.writeFirstBlock(bytes.NewReader(unfinishedMark)); err != nil {
		return err
	}
	if err := f.copyBody(template); err != nil {
		return err
	}
	return f.writeFirstBlock(template)
}

func (f *diskFormatter) writeFirstBlock(from io.ReaderAt) error {
	block := f.buffer[:blockSize]
	if _, err := from.ReadAt(block, 0); err != nil {
		return err
	}
	if _, err := f.disk.WriteAt(block, 0); err != nil {
		return err
	}
	return f.disk.Sync()
}

// copyBody durably copies the template's data behind its first block.
func (f *diskFormatter) copyBody(template *os.File) error {
	for offset := int64(blockSize); ; {
		start, err := template.Seek(offset, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) {
			return f.disk.Sync()
		}
		if err != nil {
			return err
		}
		end, err := template.Seek(start, unix.SEEK_HOLE)
		if err != nil {
			return err
		}
		chunk := f.buffer[:min(chunkSize, end-start)]
		if _, err = template.ReadAt(chunk, start); err == nil && !isZero(chunk) {
			_, err = f.disk.WriteAt(chunk, start)
		}
		if err != nil {
			return err
		}
		offset = start + int64(len(chunk))
	}
}
