package mirror

import (
	"bytes"
	"context"
	"os"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/md"
)

const (
	// compareUnit is how much a comparison reads at once.
	compareUnit = 256 << 10
	// maxConfirmations is how many differences of a batch are confirmed. Each confirmation pauses the volume briefly,
	// and after so many, a further false one changes no verdict.
	maxConfirmations = 16
)

// legComparer finds the blocks in which copies differ. md's check only counts them, in units that may include free
// space. The comparison reads the legs, and passes none of their data on (rule 15).
type legComparer struct {
	array   md.Array
	legs    []*os.File
	buffers [][]byte
	// uuid identifies the XFS on the mirror. It is nil for another file system.
	uuid      []byte
	confirmed int
}

// open opens the legs of the copies. The caller calls close, also after an error.
func (c *legComparer) open(copies []copyState) error {
	for i := range copies {
		leg, err := os.OpenFile(copies[i].Leg, os.O_RDONLY|unix.O_DIRECT, 0)
		if err != nil {
			return err
		}
		c.legs = append(c.legs, leg)
		c.buffers = append(c.buffers, filesystem.AlignedBuffer(compareUnit))
	}
	const uuidAt, uuidSize = 32, 16
	if c.read(layout.Range{Len: blockSize}) && bytes.HasPrefix(c.buffers[0], []byte("XFSB")) {
		c.uuid = bytes.Clone(c.buffers[0][uuidAt:][:uuidSize])
	}
	return nil
}

func (c *legComparer) close() {
	for _, leg := range c.legs {
		_ = leg.Close()
	}
}

// find returns the blocks of ranges that differ. It calls pace with the size of each read.
func (c *legComparer) find(
	ctx context.Context, ranges layout.Ranges, metadata bool, pace func(context.Context, int64) error,
) (found layout.Ranges, err error) {
	for r := range pieces(ranges, compareUnit) {
		different := c.compare(r, metadata)
		if len(different) > 0 && c.confirmed < maxConfirmations { // a write may have reached only one copy so far
			err := c.array.HoldWrites(md.Range{Offset: r.Off, Length: r.Len}, func() { different = c.compare(r, metadata) })
			if err != nil {
				return nil, err
			}
			c.confirmed += min(len(different), 1)
		}
		for _, d := range different {
			found = found.Append(d)
		}
		if err := pace(ctx, r.Len); err != nil {
			return nil, err
		}
	}
	return found, nil
}

// compare returns the blocks of r that differ, or nothing if a copy cannot read r.
func (c *legComparer) compare(r layout.Range, metadata bool) (different layout.Ranges) {
	if !c.read(r) {
		return nil
	}
	for block := range pieces(layout.Ranges{r}, blockSize) {
		first := c.buffers[0][block.Off-r.Off:][:block.Len]
		for _, buffer := range c.buffers[1:] {
			other := buffer[block.Off-r.Off:][:block.Len]
			if !bytes.Equal(first, other) && (!metadata || c.isMetadata(first) && c.isMetadata(other)) {
				different = different.Append(block)
				break
			}
		}
	}
	return different
}

// isMetadata reports whether XFS has written a block, which then has its UUID. File systems also reserve blocks
// outside all files that they have never written, or have discarded, and those may differ. So may the unused
// sectors in the first block of an allocation group, which begins with a superblock.
func (c *legComparer) isMetadata(block []byte) bool {
	return c.uuid != nil && bytes.Contains(block, c.uuid) && !bytes.HasPrefix(block, []byte("XFSB"))
}

func (c *legComparer) read(r layout.Range) bool {
	for i, leg := range c.legs {
		if _, err := leg.ReadAt(c.buffers[i][:r.Len], r.Off); err != nil {
			return false
		}
	}
	return true
}
