package scsi

import "encoding/binary"

// Execute performs the command that Decode prepared. Done is called once, now or later, on the
// command's lane.
func (t *Target) Execute(c *Command) {
	c.piece = len(c.Data)
	if !t.locate(c) {
		return
	}
	if c.itl != nil {
		if c.abortIfCleared() {
			return
		}
		c.itl.insert(c)
		c.state = taskEnabled
		if !c.itl.mayStart(c) {
			c.state = taskDormant
			return
		}
	}
	c.start()
}

// locate finds the command's logical unit. If there is none, it rejects the command and returns
// false, unless the command has the anyLUN flag.
func (t *Target) locate(c *Command) bool {
	lun, ok := decodeLUN(c.LUN)
	if ok {
		if m := t.luns.Load().get(lun); m != nil && !c.waitedForOther(m) {
			if c.itl = c.Nexus.itlFor(m, c.Lane); c.itl != nil {
				c.lu = m.lu
				return true
			}
		}
	}
	if c.spec != nil && c.spec.has(anyLUN) {
		return true
	}
	c.reject(senseUnitNotSupported)
	return false
}

// mayStart reports whether c, which is in the task set, is to be enabled (SAM-5 §8.7).
func (it *itlNexus) mayStart(c *Command) bool {
	if it.ordered == 0 || c.Attr == HeadOfQueue {
		return true
	}
	if c.Attr == Ordered {
		return it.head == c
	}
	for older := c.prev; older != nil; older = older.prev {
		if older.Attr == Ordered {
			return false
		}
	}
	return true
}

// dispatch starts the dormant tasks that no longer have to wait. A task that completes at once
// calls it recursively; such a nested call does nothing.
func (it *itlNexus) dispatch() {
	if it.dispatching {
		return
	}
	it.dispatching = true
	for c := it.nextDormant(); c != nil; c = it.nextDormant() {
		c.state = taskEnabled
		if c.Stale != nil && c.Changes() && c.Stale() {
			c.rejectStatus(Busy)
		} else {
			c.start()
		}
	}
	it.dispatching = false
}

func (it *itlNexus) nextDormant() *Command {
	for c := it.head; c != nil; c = c.next {
		if c.state == taskDormant && it.mayStart(c) {
			return c
		}
	}
	return nil
}

// start runs the checks common to all commands and calls the handler.
func (c *Command) start() {
	if c.aborted {
		c.complete()
		return
	}
	if c.itl != nil && c.itl.attentions.any() && (c.spec == nil || !c.spec.has(passAttention)) {
		if a, ok := c.takeAttention(); ok {
			c.reject(a.sense())
			return
		}
	}
	if c.spec == nil {
		c.rejectUnknown()
		return
	}
	if c.lu != nil && !c.checkUnitState() {
		return
	}
	if !c.checkCDB() {
		return
	}
	c.spec.run(c)
}

// rejectUnknown refuses a CDB that is not in the opcode table: with INVALID COMMAND OPERATION CODE,
// or with INVALID FIELD IN CDB for an unknown service action.
func (c *Command) rejectUnknown() {
	if _, known := commands.find(&c.CDB); known {
		c.reject(senseInvalidField.atBit(1, 4))
		return
	}
	c.reject(senseInvalidOpcode)
}

// checkUnitState checks the unit's state: ALUA, reservations, power. It completes the command
// if it returns false.
func (c *Command) checkUnitState() bool {
	r := c.spec
	if s, ok := c.checkALUA(); !ok {
		c.reject(s)
		return false
	}
	if c.lu.reservations.conflicts(c) {
		c.rejectStatus(ReservationConflict)
		return false
	}
	if c.lu.mayHaveMissedReset(c) && c.Changes() {
		c.rejectStatus(Busy)
		return false
	}
	if !r.has(passUnready) {
		if s, ok := c.lu.ready(); !ok {
			c.reject(s)
			return false
		}
	}
	return true
}

// checkCDB checks the CDB's reserved bits and the task attribute. It completes the command if it
// returns false.
func (c *Command) checkCDB() bool {
	if field, bit, found := c.spec.reservedBit(&c.CDB); found {
		c.reject(senseInvalidField.atBit(field, bit))
		return false
	}
	if c.Attr == ACA {
		c.reject(senseInvalidField.at(controlByte(&c.CDB)))
		return false
	}
	return true
}

// controlByte returns the index of the CDB's CONTROL byte (SPC-4 §4.3.2).
func controlByte(cdb *[16]byte) int { return cdbLength(cdb[0]) - 1 }

// cdbLength returns the length of a CDB by its group code.
func cdbLength(opcode byte) int {
	switch opcode >> 5 {
	case 0:
		return 6
	case 4:
		return 16
	case 5:
		return 12
	}
	return 10
}

// Fields of CDBs and parameter lists are big endian.
func be16(p []byte) int    { return int(binary.BigEndian.Uint16(p)) }
func be24(p []byte) int    { return int(p[0])<<16 | int(p[1])<<8 | int(p[2]) }
func be32(p []byte) uint32 { return binary.BigEndian.Uint32(p) }
func be64(p []byte) uint64 { return binary.BigEndian.Uint64(p) }
