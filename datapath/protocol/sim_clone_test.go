package protocol

import "lunar/datapath/layout"

// cloneMutant leaves out one part of CloneBeforeChange.
type cloneMutant struct {
	writesUncloned  bool // a first write does not clone its block
	changesUncloned bool // nor does a change
	grantsUncloned  bool // other nodes are granted what the file system reports
	staysWritable   bool // the local node is granted that
	keepsWritable   bool // other nodes keep their write access through a snapshot
	forgetsReaders  bool // ReadsStayGranted: the table does not record that they keep their read access
	forgetReturns   bool // a region that one node has forgotten counts as returned
}

// simClone is a snapshot that is cloned block by block after its instant.
type simClone struct {
	left Uncloned
	want [simBlocks]int // the content at the instant
}

// startClone sets the instant of a snapshot that replaces the one before.
func (c *simCoord) startClone() {
	c.dropSnapshot()
	c.clone.left, _ = NewUncloned(c.mem.size * simBlock)
	for b := range c.mem.size {
		c.clone.want[b] = c.s.content(c.mem, b)
	}
}

func (c *simCoord) cloning() bool {
	_, ok := c.clone.left.First(Everywhere)
	return ok
}

// cloneStep clones the first block that is left.
func (c *simCoord) cloneStep() {
	run, _ := c.clone.left.First(Everywhere)
	c.preserve(at(run.Off / simBlock))
}

// preserve clones what is left of r.
func (c *simCoord) preserve(r layout.Range) {
	for run, ok := c.clone.left.First(r); ok; run, ok = c.clone.left.First(r) {
		b := run.Off / simBlock
		c.checkInstant(b)
		c.shareBlock(b)
		c.clone.left.Remove(at(b))
	}
}

func (c *simCoord) checkInstant(b int64) {
	if got := c.s.content(c.mem, b); got != c.clone.want[b] {
		c.s.fail("CloneBeforeChange: the snapshot gets %d for block %d, which had %d", got, b, c.clone.want[b])
	}
}

// share makes a snapshot, instead of the one before.
func (c *simCoord) share() {
	c.startClone()
	if !c.s.stepwise {
		c.preserve(Everywhere)
	}
}

func (c *simCoord) dropSnapshot() {
	for dev := range c.mem.snap {
		c.mem.refs[dev]--
	}
	clear(c.mem.snap)
}

func (c *simCoord) shareBlock(b int64) {
	if f := c.mem; f.state[b].Readable() {
		f.state[b] = layout.Shared
		f.refs[f.where[b]]++
		f.snap[f.where[b]] = c.s.disk[f.where[b]]
	}
}
