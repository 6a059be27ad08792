package asfile

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"lunar/datapath/device"
)

const (
	// A sector is bad if it fails this many reads, with a pause between them, while the device answers other reads.
	badSectorReads = 3
	badSectorPause = 500 * time.Millisecond

	// MaxBadBytes separates bad sectors from a part of the disk that is missing, and may return.
	MaxBadBytes = 256 << 10
)

// OpenSurvey creates a read-only file that finds out which of the sectors that a program needs are bad. The program
// gets zeroes for them, so that it continues. Nothing is read ahead. See File.BadSectors.
func OpenSurvey(dev *device.Device) (*File, error) { return open(dev, map[int64]bool{}) }

// BadSectors returns the ascending offsets of the bad sectors that a survey has met. It is valid if Close has
// returned nil.
func (f *File) BadSectors() []int64 { return slices.Sorted(maps.Keys(f.fs.bad)) }

// salvage fills buf after a failed read at off. The caller holds mu.
func (fs *deviceFS) salvage(buf []byte, off int64) (fuse.ReadResult, fuse.Status) {
	if fs.failed != nil {
		return nil, fuse.EIO
	}
	clear(buf)
	sector := int64(fs.dev.LogicalBlock)
	var missing []int64
	for at := off - off%sector; at < off+int64(len(buf)); at += sector {
		if !fs.bad[at] {
			missing = append(missing, at)
		}
	}
	for try := 0; try < badSectorReads && len(missing) > 0; try++ {
		if try > 0 {
			time.Sleep(badSectorPause)
		}
		var err error
		if missing, err = fs.readEach(missing, buf, off); err != nil {
			return nil, fs.fail(err)
		}
	}
	for _, at := range missing {
		fs.bad[at] = true
	}
	if int64(len(fs.bad))*sector > MaxBadBytes {
		return nil, fs.fail(fmt.Errorf("more than %d KiB cannot be read: %w", MaxBadBytes>>10, unix.EIO))
	}
	return fuse.ReadResultData(buf), fuse.OK
}

// readEach copies single sectors into buf, which begins at off, and returns those that fail with a medium error.
func (fs *deviceFS) readEach(sectors []int64, buf []byte, off int64) (failed []int64, err error) {
	for _, at := range sectors {
		p, _, err := fs.readSectors(at, fs.dev.LogicalBlock)
		switch {
		case err == nil:
			copy(buf[max(0, at-off):], p[max(0, off-at):])
			continue
		case !errors.Is(err, unix.EIO) && !errors.Is(err, unix.ENODATA) && !errors.Is(err, unix.EILSEQ):
			return nil, err
		}
		if _, _, err := fs.readSectors(0, fs.dev.LogicalBlock); err != nil { // the path has failed, not the sector
			return nil, err
		}
		failed = append(failed, at)
	}
	return failed, nil
}
