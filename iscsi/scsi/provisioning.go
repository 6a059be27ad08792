package scsi

import (
	"encoding/binary"
	"math"
)

// provisioningCommands are UNMAP (SBC-3 §5.28) and GET LBA STATUS (§5.6).
var provisioningCommands = []commandSpec{
	{
		opcode: 0x42, action: noServiceAction, name: "UNMAP",
		usage: []byte{0x42, 0, 0, 0, 0, 0, 0x1F, 0xFF, 0xFF, 0x00},
		dir:   DataOut, length: func(cdb *[16]byte) int { return be16(cdb[7:]) },
		class: classWrite, flags: writesMedium, run: unmap,
	},
	{
		opcode: 0x9E, action: 0x12, name: "GET LBA STATUS",
		usage: []byte{
			0x9E, 0x12, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF,
			0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0, 0x00,
		},
		dir: DataIn, length: func(cdb *[16]byte) int { return int(be32(cdb[10:])) },
		class: classRead, run: getLBAStatus,
	},
}

// Limits of UNMAP, reported in the Block Limits VPD page.
const (
	maxUnmapBlocks      = 1 << 20 // of all descriptors together: 512 MiB
	maxUnmapDescriptors = 256
	unmapHeader         = 8
	unmapDescriptor     = 16
)

// unmap checks the whole parameter list before the first range is unmapped.
func unmap(c *Command) {
	if !c.lu.opts.Thin {
		c.reject(senseInvalidOpcode)
		return
	}
	n, ok := c.checkUnmapList()
	if !ok || !c.checkWritable() {
		return
	}
	c.Data = c.Data[:n]
	c.cursor = unmapHeader
	c.runSteps(unmapStep)
}

// checkUnmapList checks the parameter list and gives the length up to the last descriptor. It
// rejects the command if the list is bad.
func (c *Command) checkUnmapList() (n int, ok bool) {
	if len(c.Data) == 0 {
		return 0, true
	}
	if len(c.Data) < unmapHeader {
		c.reject(senseParameterLength)
		return 0, false
	}
	size := be16(c.Data[2:]) / unmapDescriptor * unmapDescriptor
	switch {
	case unmapHeader+size > len(c.Data):
		c.reject(senseParameterLength)
		return 0, false
	case size/unmapDescriptor > maxUnmapDescriptors:
		c.reject(senseInvalidParameter.inList(2))
		return 0, false
	}
	return unmapHeader + size, c.checkUnmapRanges(unmapHeader + size)
}

func (c *Command) checkUnmapRanges(end int) bool {
	total := uint64(0)
	for at := unmapHeader; at < end; at += unmapDescriptor {
		r := unmapRange(c.Data[at:])
		if total += r.count; total > maxUnmapBlocks {
			c.reject(senseInvalidParameter.inList(at + 8))
			return false
		}
		if !c.checkRange(r) {
			return false
		}
	}
	return true
}

func unmapRange(p []byte) blockRange { return blockRange{be64(p), uint64(be32(p[8:]))} }

// One step of an UNMAP sends several ranges to the backend, which can then commit them together. Ranges beyond what a
// backend runs at once would only wait there, and might become late. A step may always send one range.
const (
	maxConcurrentUnmaps = 16      // of all commands of an itlNexus
	maxUnmapStepBytes   = 8 << 20 // of one step
)

func unmapStep(c *Command) bool {
	if c.cursor < len(c.Data) && c.awaitInitiator() {
		return true
	}
	r := c.nextUnmap()
	if r.count == 0 {
		return flushStep(c)
	}
	step := unmapGroup{command: c, left: 1}
	for total := r.bytes(); r.count > 0; {
		step.send(r)
		cursor := c.cursor
		r = c.nextUnmap()
		total += r.bytes()
		if step.err != nil || total > maxUnmapStepBytes || c.itl.unmaps >= maxConcurrentUnmaps {
			c.cursor = cursor
			break
		}
	}
	step.release()
	return true
}

// unmapGroup makes the backend calls of one step count as one call, which has the first error of any.
type unmapGroup struct {
	command *Command
	left    int // calls in flight, plus one while they are being made
	err     error
}

func (g *unmapGroup) send(r blockRange) {
	c := g.command
	g.left++
	c.itl.unmaps++
	c.backendOf(c.lu).Unmap(c.Lane, r.offset(), r.bytes(), g.rangeDone)
}

func (g *unmapGroup) rangeDone(err error) {
	g.command.itl.unmaps--
	if g.err == nil {
		g.err = err
	}
	g.release()
}

func (g *unmapGroup) release() {
	if g.left--; g.left == 0 {
		g.command.ioDone(g.err)
	}
}

// nextUnmap returns the next range, merging adjacent descriptors, since a volume frees one large
// range in a single file system operation. A count of 0 marks the end of the list.
func (c *Command) nextUnmap() (r blockRange) {
	for c.cursor < len(c.Data) {
		next := unmapRange(c.Data[c.cursor:])
		switch {
		case r.count == 0:
			r = next
		case next.count == 0:
		case next.lba == r.lba+r.count:
			r.count += next.count
		default:
			return r
		}
		c.cursor += unmapDescriptor
	}
	return r
}

// maxStatusDescriptors bounds the work of one GET LBA STATUS; the initiator asks again from where
// the last descriptor ends.
const maxStatusDescriptors = 256

// Provisioning status of an LBA status descriptor.
const (
	lbaMapped      = 0
	lbaDeallocated = 1
)

func getLBAStatus(c *Command) {
	r := blockRange{be64(c.CDB[2:]), 1}
	if !c.checkRange(r) {
		return
	}
	querier, ok := c.lu.backend.(MapQuerier)
	if !ok || !c.lu.opts.Thin {
		c.replyLBAStatus(c.lu.mapped(r.offset()))
		return
	}
	c.backendOf(c.lu) // an abort cancels the query
	querier.QueryMapped(c.Lane, r.offset(), c.replyLBAStatus)
}

// replyLBAStatus completes GET LBA STATUS, given the status of its first n bytes. Further
// descriptors come from memory.
func (c *Command) replyLBAStatus(mapped bool, n int64) {
	room := max(min((c.Length-8)/16, maxStatusDescriptors), 1)
	data := make([]byte, 8, 8+16*room)
	next, blocks := be64(c.CDB[2:]), c.lu.blocks()
	for i := 0; i < room && next < blocks; i++ {
		if i > 0 {
			mapped, n = c.lu.mapped(int64(next) * blockSize)
		}
		var d [16]byte
		count := min(max(uint64(n)/blockSize, 1), blocks-next, 0xFFFFFFFF)
		binary.BigEndian.PutUint64(d[0:], next)
		binary.BigEndian.PutUint32(d[8:], uint32(count))
		d[12] = lbaMapped
		if !mapped {
			d[12] = lbaDeallocated
		}
		data = append(data, d[:]...)
		next += count
	}
	binary.BigEndian.PutUint32(data, uint32(len(data)-4))
	c.reply(data)
}

// mapped is Backend.Mapped, except that all of a unit that is not thin is mapped.
func (lu *LogicalUnit) mapped(off int64) (mapped bool, n int64) {
	if !lu.opts.Thin {
		return true, math.MaxInt64
	}
	return lu.backend.Mapped(off)
}
