package filesystem

import (
	"context"
	"fmt"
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

// maxSampleSpan bounds the time over which an estimate samples the disk, and then the processor.
const maxSampleSpan = time.Second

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
	span := min(times(e.Extents, checkTimePerExtent), maxSampleSpan) // a short check needs no precise estimate
	if e.ReadLatency, err = s.readLatency(ctx, span); err != nil {
		return e, err
	}
	fault, err := pageFaultTime(ctx, span)
	if err != nil {
		return e, err
	}
	e.ExtentTime = checkTimePerExtent + fault/extentsPerFault
	e.Duration = times(checkFixedReads+chunks+treeReads+s.mapBlocks(e.Extents), e.ReadLatency) +
		times(e.Extents, e.ExtentTime)
	return e, nil
}

// pageFaultTime returns how long this machine typically takes to give a process a new page.
func pageFaultTime(ctx context.Context, span time.Duration) (time.Duration, error) {
	const rounds, pages = 9, 32 // too few for a huge page
	var samples []time.Duration
	err := spreadSamples(ctx, rounds, span, func() error {
		memory, err := unix.Mmap(-1, 0, pages*os.Getpagesize(), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
		if err != nil {
			return fmt.Errorf("time a page fault: %w", err)
		}
		began := time.Now()
		for page := range pages {
			memory[page*os.Getpagesize()] = 1
		}
		samples = append(samples, time.Since(began)/pages)
		return unix.Munmap(memory)
	})
	return median(samples), err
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
