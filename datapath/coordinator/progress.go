package coordinator

import (
	"context"
	"maps"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// mapReadTimePerExtent limits how long the read of an extent map counts as progress. The read has no steps that could be
// seen. It makes one request at a time for about 250 extents, so this allows a request 50 ms.
const mapReadTimePerExtent = 200 * time.Microsecond

// unknownMapReadTime is the time for a file that has been renamed since it was opened.
const unknownMapReadTime = 10 * time.Minute

// Steps returns a number that changes while long work on one of the files, or without any on the volume, makes progress.
func (c *Coordinator) Steps(_ context.Context, files ...protocol.ImageID) (steps uint64, err error) {
	if err := c.term.Enter(); err != nil {
		return 0, err
	}
	defer c.term.Exit(&err)
	c.countMapReads(time.Now())
	return c.vol.Steps.Sum(files...), nil
}

// countMapReads counts a step for each running read of an extent map that has not used up its time. That time begins
// when the read is first seen here.
func (c *Coordinator) countMapReads(now time.Time) {
	c.maps.mu.Lock()
	running := maps.Clone(c.maps.running)
	c.maps.mu.Unlock()
	c.maps.stepsMu.Lock()
	defer c.maps.stepsMu.Unlock()
	ends := make(map[*mapRead]time.Time, len(running))
	for id, read := range running {
		end, known := c.maps.readEnds[read]
		if !known {
			end = now.Add(c.mapReadTime(read))
		}
		ends[read] = end
		if now.Before(end) {
			c.vol.Steps.Count(id)
		}
	}
	c.maps.readEnds = ends
}

// mapReadTime returns the time for a read. The size of the map was recorded before the read began.
func (c *Coordinator) mapReadTime(read *mapRead) time.Duration {
	f, err := c.fs.Open(read.path, unix.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return unknownMapReadTime
	}
	defer func() { _ = f.Close() }()
	extents, err := filesystem.MappedExtents(f)
	if err != nil {
		return unknownMapReadTime
	}
	return time.Duration(extents) * mapReadTimePerExtent
}
