package coordinator

import "lunar/datapath/coordinator/internal/catalog"

// Grow extends the file system to at most size bytes, and returns its size before and after.
// Layouts stay valid, because no block moves. The caller ensures that every node's device has that
// size, and makes one call at a time. ext4Socket is passed to ext4grow.Grow.
func (c *Coordinator) Grow(size int64, ext4Socket string) (before, after int64, err error) {
	if err := c.term.Enter(); err != nil {
		return 0, 0, err
	}
	defer c.term.Exit(&err)
	before = c.fs.Size()
	err = catalog.ExplainOf("volume on "+c.dev.Path, "grow", c.fs.Grow(size, ext4Socket))
	return before, c.fs.Size(), err
}
