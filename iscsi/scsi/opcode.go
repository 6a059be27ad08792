package scsi

import (
	"encoding/binary"
	"fmt"
)

// commandHandler executes a command that passed the checks of Execute; it ends, now or later, in
// complete, good, reply or reject.
type commandHandler func(c *Command)

// lengthFunc returns the bytes that a CDB asks to transfer, or -1 if that is more than the device
// server accepts.
type lengthFunc func(cdb *[16]byte) int

// noServiceAction marks a command whose opcode has no service actions.
const noServiceAction = -1

// reservationClass determines which reservations of another I_T nexus refuse a command (SPC-4
// §5.13, tables of the allowed commands).
type reservationClass uint8

const (
	classAlways reservationClass = iota // allowed whatever the reservation
	classRead                           // refused by the Exclusive Access types only
	classWrite                          // refused by every type
	classOwn                            // the handler checks for itself
)

// commandFlag is a set of properties of a command.
type commandFlag uint16

const (
	// passAttention: a pending unit attention does not stop the command (SAM-5 §5.14).
	passAttention commandFlag = 1 << iota
	// passUnready: allowed while the unit is stopped or not ready otherwise.
	passUnready
	// passALUA: allowed in the standby and unavailable states (SPC-4 §5.16.2).
	passALUA
	// anyLUN: answered for a LUN without a logical unit too; the handler finds c.lu nil.
	anyLUN
	// writesMedium: refused with DATA PROTECT on a write-protected unit; its EIO is a write error.
	writesMedium
	// passReserve6: allowed by another I_T nexus's RESERVE(6) reservation (SPC-2 §5.5.1).
	passReserve6
	// notIdempotent: the initiator must not be made to retry when the outcome is unknown.
	notIdempotent
	// piecewise: the handler supports long transfers in pieces, see pieces.go.
	piecewise
	// pipelined: the handler also supports several pieces at the backend, see pipeline.go.
	pipelined
	// savesRecord: the command changes no block, but saves the unit's record and so may wait for other servers.
	savesRecord
)

// commandSpec is one supported command. usage is the CDB usage data of REPORT SUPPORTED OPERATION
// CODES: the opcode, then a mask of the bits that the device server evaluates; a CDB that sets any
// other bit is refused with INVALID FIELD IN CDB.
type commandSpec struct {
	opcode byte
	action int // service action, or noServiceAction
	name   string
	usage  []byte
	dir    Direction
	length lengthFunc // nil: no data
	class  reservationClass
	flags  commandFlag
	run    commandHandler

	reservedBits [2]uint64 // complement of usage, set by opcodeTable.add
}

func (r *commandSpec) has(f commandFlag) bool { return r.flags&f != 0 }

// opcodeTable finds a commandSpec by opcode and service action.
type opcodeTable struct {
	plain   [256]*commandSpec
	actions [256]*[32]*commandSpec
	specs   []*commandSpec
}

// commands is the opcode table. Each file of commands contributes a list to it.
var commands *opcodeTable

func init() {
	commands = newOpcodeTable(
		primaryCommands,
		inquiryCommands,
		reportCommands,
		modeCommands,
		logCommands,
		readCommands,
		writeCommands,
		verifyCommands,
		compareCommands,
		writeSameCommands,
		provisioningCommands,
		cacheCommands,
		capacityCommands,
		startStopCommands,
		diagnosticCommands,
		reservationCommands,
		aluaCommands,
		xcopyCommands,
	)
}

func newOpcodeTable(groups ...[]commandSpec) *opcodeTable {
	t := &opcodeTable{}
	for _, group := range groups {
		for i := range group {
			t.add(&group[i])
		}
	}
	return t
}

func (t *opcodeTable) add(r *commandSpec) {
	if len(r.usage) != cdbLength(r.opcode) || r.usage[0] != r.opcode || r.run == nil || t.lookup(r.opcode, r.action) != nil {
		panic(fmt.Sprintf("scsi: bad row %s in the opcode table", r.name))
	}
	var mask [16]byte
	copy(mask[:], r.usage)
	mask[0] = 0xFF
	if r.action != noServiceAction && r.usage[1]&0x1F == byte(r.action) {
		mask[1] |= 0x1F
	}
	for i := len(r.usage); i < len(mask); i++ {
		mask[i] = 0xFF
	}
	r.reservedBits[0] = ^binary.BigEndian.Uint64(mask[0:])
	r.reservedBits[1] = ^binary.BigEndian.Uint64(mask[8:])
	t.specs = append(t.specs, r)
	if r.action == noServiceAction {
		t.plain[r.opcode] = r
		return
	}
	if t.actions[r.opcode] == nil {
		t.actions[r.opcode] = new([32]*commandSpec)
	}
	t.actions[r.opcode][r.action] = r
}

func (t *opcodeTable) lookup(opcode byte, action int) *commandSpec {
	if r := t.plain[opcode]; r != nil || t.actions[opcode] == nil {
		return r
	}
	if action < 0 || action > 31 {
		return nil
	}
	return t.actions[opcode][action]
}

// find looks up a CDB. known is true if the opcode is supported, even if the service action is not.
func (t *opcodeTable) find(cdb *[16]byte) (r *commandSpec, known bool) {
	r = t.lookup(cdb[0], int(cdb[1]&0x1F))
	return r, r != nil || t.actions[cdb[0]] != nil
}

// CommandName returns the standard's name of a supported command, "" for any other.
func CommandName(cdb *[16]byte) string {
	if r, _ := commands.find(cdb); r != nil {
		return r.name
	}
	return ""
}

// reservedBit finds the first bit set in cdb that the command does not allow.
func (r *commandSpec) reservedBit(cdb *[16]byte) (field, bit int, found bool) {
	if binary.BigEndian.Uint64(cdb[0:])&r.reservedBits[0] == 0 && binary.BigEndian.Uint64(cdb[8:])&r.reservedBits[1] == 0 {
		return 0, 0, false
	}
	for i := range cdb {
		bad := cdb[i] & byte(r.reservedBits[i/8]>>(56-8*(i%8)))
		for b := 7; bad != 0 && b >= 0; b-- {
			if bad&(1<<b) != 0 {
				return i, b, true
			}
		}
	}
	return 0, 0, false
}

// Decode sets Direction and Length from the CDB. A CDB that the table does not know moves no data;
// Execute refuses it.
func (t *Target) Decode(c *Command) {
	c.begin(t)
	c.Direction, c.Length = NoData, 0
	if c.spec == nil || c.spec.length == nil {
		return
	}
	c.Direction = c.spec.dir
	n, limit := c.spec.length(&c.CDB), MaxData
	if c.InPieces() {
		limit = MaxTransfer
	}
	switch {
	case n < 0, n > limit && (c.Direction == DataOut || c.spec.has(piecewise)):
		c.oversize = true
	default:
		c.Length = min(n, limit)
	}
}
