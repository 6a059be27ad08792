package extentmap

import (
	"maps"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
)

// mapReadTimePerExtent limits how long the read of an extent map counts as progress. The read has no steps that could be
// seen. It makes one request at a time for about 250 extents, so this allows a request 50 ms.
const mapReadTimePerExtent = 200 * time.Microsecond

// unknownMapReadTime is the time for a file that has been renamed since it was opened.
const unknownMapReadTime = 10 * time.Minute

// CountSteps counts a step for each running read of an extent map that has not used up its time. That time begins
// when the read is first seen here.
func (reads *Reader) CountSteps(now time.Time) {
	reads.mu.Lock()
	running := maps.Clone(reads.running)
	reads.mu.Unlock()
	reads.stepsMu.Lock()
	defer reads.stepsMu.Unlock()
	ends := make(map[*mapRead]time.Time, len(running))
	for id, read := range running {
		end, known := reads.readEnds[read]
		if !known {
			end = now.Add(reads.mapReadTime(read))
		}
		ends[read] = end
		if now.Before(end) {
			reads.vol.Steps.Count(id)
		}
	}
	reads.readEnds = ends
}

// mapReadTime returns the time for a read. The size of the map was recorded before the read began.
func (reads *Reader) mapReadTime(read *mapRead) time.Duration {
	extents, err := reads.fs.Query(read.path, unix.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, filesystem.MappedExtents)
	if err != nil {
		return unknownMapReadTime
	}
	return time.Duration(extents) * mapReadTimePerExtent
}
