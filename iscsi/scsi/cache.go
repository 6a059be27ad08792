package scsi

// cacheCommands are SYNCHRONIZE CACHE (SBC-3 §5.26, §5.27). The whole unit is flushed whatever the
// range; with IMMED the answer still comes after the flush, so GOOD always means durable.
var cacheCommands = []commandSpec{
	{
		opcode: 0x35, action: noServiceAction, name: "SYNCHRONIZE CACHE(10)",
		usage: []byte{0x35, 0x06, 0xFF, 0xFF, 0xFF, 0xFF, 0x1F, 0xFF, 0xFF, 0x00},
		class: classWrite, run: synchronizeCache,
	},
	{
		opcode: 0x91, action: noServiceAction, name: "SYNCHRONIZE CACHE(16)",
		usage: []byte{
			0x91, 0x06, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF,
			0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0x1F, 0x00,
		},
		class: classWrite, run: synchronizeCache,
	},
}

func synchronizeCache(c *Command) {
	if !c.checkRange(c.cdbRange()) {
		return
	}
	c.onIODone = flushDone
	c.backendOf(c.lu).Flush(c.Lane, c.ioDone)
}

// flushDone reports a failed flush as a write error: acknowledged data may be lost.
func flushDone(c *Command, err error) {
	if err == nil {
		c.complete()
		return
	}
	status, s := backendFailure(err, true)
	if status != CheckCondition {
		c.rejectStatus(status)
		return
	}
	c.reject(s)
}

// flushStep is the last step of a command that has unmapped blocks. Backend.Unmap has no FUA, and a
// host sends no SYNCHRONIZE CACHE to a unit without a write cache.
func flushStep(c *Command) bool {
	if c.lu.modes().writeCache {
		return false
	}
	c.step = func(*Command) bool { return false }
	c.backendOf(c.lu).Flush(c.Lane, c.ioDone)
	return true
}
