package filesystem

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// CheckEstimate predicts how long Check takes.
type CheckEstimate struct {
	Duration    time.Duration
	Extents     int64 // of all files, including snapshots
	ReadLatency time.Duration
	ExtentTime  time.Duration // processor time for each extent
}

// The cost model of xfs_repair -n. The suite `size` compares it with a real check.
const (
	// An entry of an extent map has 16 bytes, and the blocks of an aged map are about 80 % full.
	mapBytesPerExtent = 20

	checkTimePerExtent = 3 * time.Microsecond // processor time, measured with 8 million scattered extents
	extentsPerFault    = 7                    // xfs_repair takes a page fault for that many, which is costly under emulation
	checkFixedReads    = 100                  // the superblocks, and the search for the end of the log
	checkGroupsAtOnce  = 32                   // threads that read the trees of allocation groups
	maxCheckEstimate   = 1000 * time.Hour
)

const (
	maxFaultSpan    = 3 * time.Second      // bounds the time for which an estimate samples page faults
	negligibleFault = 5 * time.Microsecond // adds little to checkTimePerExtent; a fault on real hardware is faster
)

// mapBlocks returns about how many blocks hold the map of that many extents.
func (s *xfsSurvey) mapBlocks(extents int64) int64 {
	return extents / int64(s.geometry.blockSize/mapBytesPerExtent)
}

// times multiplies without an overflow, which the counts in a damaged inode could cause.
func times(n int64, each time.Duration) time.Duration {
	return time.Duration(min(float64(n)*float64(each), float64(maxCheckEstimate)))
}

// EstimateCheck predicts how long Check would take after an unmount. xfs_repair reads the extent maps one block at a
// time, so their size and the device's latency decide. EstimateCheck reads no extent map and locks no inode. It returns
// ErrUnsupported for ext4, whose inodes do not count their extents.
func (m *Mount) EstimateCheck(ctx context.Context) (e CheckEstimate, err error) {
	s, err := m.newXFSSurvey()
	if err != nil {
		return e, err
	}
	var chunks int64
	for chunk, err := range s.chunks() {
		if err == nil {
			err = ctx.Err()
		}
		if err != nil {
			return e, err
		}
		extents, _, err := s.extentsOf(chunk)
		if err != nil {
			return e, err
		}
		e.Extents += extents
		chunks++
	}
	treeReads, err := s.groupTreeReads(ctx)
	if err != nil {
		return e, err
	}
	if e.ReadLatency, err = s.readLatency(ctx); err != nil {
		return e, err
	}
	span := min(times(e.Extents, checkTimePerExtent), maxFaultSpan) // a short check needs no precise estimate
	fault, err := fastestFault(ctx, span, pageFaultTime)
	if err != nil {
		return e, err
	}
	e.ExtentTime = checkTimePerExtent + fault/extentsPerFault
	e.Duration = times(checkFixedReads+chunks+treeReads+s.mapBlocks(e.Extents), e.ReadLatency) +
		times(e.Extents, e.ExtentTime)
	return e, nil
}

// fastestFault samples page faults without a pause, for up to span, and returns the fastest sample. Under emulation a
// fault can be five times slower for a second or more, mostly after a sleep. A check runs close to the faster speed.
func fastestFault(ctx context.Context, span time.Duration, sample func() (time.Duration, error)) (time.Duration, error) {
	fastest := time.Duration(math.MaxInt64)
	for began := time.Now(); ; {
		took, err := sample()
		if err = cmp.Or(err, ctx.Err()); err != nil {
			return 0, err
		}
		if fastest = min(fastest, took); fastest <= negligibleFault || time.Since(began) >= span {
			return fastest, nil
		}
	}
}

// pageFaultTime returns how long this machine takes to give a process a new page.
func pageFaultTime() (time.Duration, error) {
	const pages = 32 // too few for a huge page
	memory, err := unix.Mmap(-1, 0, pages*os.Getpagesize(), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		return 0, fmt.Errorf("time a page fault: %w", err)
	}
	began := time.Now()
	for page := range pages {
		memory[page*os.Getpagesize()] = 1
	}
	took := time.Since(began) / pages
	return took, unix.Munmap(memory)
}

// groupTreeReads returns how many reads in a row xfs_repair needs for the trees of all allocation groups.
func (s *xfsSurvey) groupTreeReads(ctx context.Context) (int64, error) {
	var largest, all int64
	for group := range s.geometry.groups {
		if err := ctx.Err(); err != nil {
			return 0, err
		}
		blocks, err := s.treeBlocksOf(group)
		if err != nil {
			return 0, err
		}
		largest = max(largest, blocks)
		all += blocks
	}
	return max(largest, all/checkGroupsAtOnce), nil
}
