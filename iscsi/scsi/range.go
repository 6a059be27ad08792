package scsi

// blockRange is the LBA and the number of logical blocks of a media command.
type blockRange struct {
	lba   uint64
	count uint64
}

func (r blockRange) offset() int64 { return int64(r.lba) * blockSize }
func (r blockRange) bytes() int64  { return int64(r.count) * blockSize }

// range6 returns the range of a 6-byte CDB, where a count of 0 means 256 blocks (SBC-3 §5.10).
func range6(cdb *[16]byte) blockRange {
	count := uint64(cdb[4])
	if count == 0 {
		count = 256
	}
	return blockRange{uint64(be24(cdb[1:4]) & 0x1FFFFF), count}
}

func range10(cdb *[16]byte) blockRange {
	return blockRange{uint64(be32(cdb[2:])), uint64(be16(cdb[7:]))}
}

func range12(cdb *[16]byte) blockRange {
	return blockRange{uint64(be32(cdb[2:])), uint64(be32(cdb[6:]))}
}

func range16(cdb *[16]byte) blockRange {
	return blockRange{be64(cdb[2:]), uint64(be32(cdb[10:]))}
}

// rangeCompare returns the range of COMPARE AND WRITE.
func rangeCompare(cdb *[16]byte) blockRange {
	return blockRange{be64(cdb[2:]), uint64(cdb[13])}
}

// blocks6 to blocks16 return the transfer lengths of media commands in bytes.
func blocks6(cdb *[16]byte) int  { return transferBytes(range6(cdb)) }
func blocks10(cdb *[16]byte) int { return transferBytes(range10(cdb)) }
func blocks12(cdb *[16]byte) int { return transferBytes(range12(cdb)) }
func blocks16(cdb *[16]byte) int { return transferBytes(range16(cdb)) }

func transferBytes(r blockRange) int {
	if r.count > MaxTransfer/blockSize {
		return -1
	}
	return int(r.count) * blockSize
}

// cdbRange returns the range of c's CDB, whatever its length.
func (c *Command) cdbRange() blockRange {
	switch cdbLength(c.CDB[0]) {
	case 6:
		return range6(&c.CDB)
	case 10:
		return range10(&c.CDB)
	case 12:
		return range12(&c.CDB)
	}
	return range16(&c.CDB)
}

// countField returns the index of the transfer length in c's CDB, for the field pointer.
func (c *Command) countField() int {
	switch cdbLength(c.CDB[0]) {
	case 6:
		return 4
	case 10:
		return 7
	case 12:
		return 6
	}
	return 10
}

// checkRange checks that the range lies in the unit; it rejects the command if not.
func (c *Command) checkRange(r blockRange) bool {
	blocks := c.lu.blocks()
	if r.lba <= blocks && r.count <= blocks-r.lba {
		return true
	}
	s := senseLBAOutOfRange
	if r.lba >= blocks {
		s = s.withInfo(r.lba)
	} else {
		s = s.withInfo(blocks)
	}
	c.reject(s)
	return false
}

// checkMedia checks a media command's transfer length, range and write protection, and rejects the
// command if one is wrong. The returned range starts at the current piece.
func (c *Command) checkMedia() (blockRange, bool) {
	r := c.cdbRange()
	if c.oversize {
		c.reject(senseInvalidField.at(c.countField()))
		return r, false
	}
	return c.remainingRange(r), c.checkRange(r) && c.checkWritable()
}

// checkWritable rejects a writing command on a write-protected unit.
func (c *Command) checkWritable() bool {
	switch {
	case !c.spec.has(writesMedium):
		return true
	case c.lu.opts.ReadOnly:
		c.reject(senseWriteProtected)
		return false
	case c.lu.modes().softwareProtect:
		c.reject(senseSoftwareProtected)
		return false
	}
	return true
}

// Bits in byte 1 of a READ or WRITE.
const (
	bitFUA = 0x08 // force unit access
	bitDPO = 0x10 // disable page out
)

// hasCacheBit reports whether the CDB has bitFUA or bitDPO. A CDB of six bytes has neither.
func (c *Command) hasCacheBit(bit byte) bool { return c.CDB[1]&bit != 0 && c.CDB[0]&0xE0 != 0 }

// fua reports whether c's writes have to be durable before GOOD: the FUA bit, or no write cache.
func (c *Command) fua() bool {
	return c.hasCacheBit(bitFUA) || !c.lu.modes().writeCache
}
