package scsi

import "strings"

const (
	opReserve6             = 0x16
	opRelease6             = 0x17
	opPersistentReserveIn  = 0x5E
	opPersistentReserveOut = 0x5F
)

var reservationCommands = []commandSpec{
	{
		opcode: opReserve6, action: noServiceAction, name: "RESERVE(6)",
		usage: []byte{opReserve6, 0, 0, 0, 0, 0x00},
		class: classOwn, run: reserve6,
	},
	{
		opcode: opRelease6, action: noServiceAction, name: "RELEASE(6)",
		usage: []byte{opRelease6, 0, 0, 0, 0, 0x00},
		class: classOwn, run: release6,
	},
	reserveInSpec(0, "PERSISTENT RESERVE IN, READ KEYS", (*reservationState).readKeys),
	reserveInSpec(1, "PERSISTENT RESERVE IN, READ RESERVATION", (*reservationState).readReservation),
	{
		opcode: opPersistentReserveIn, action: 2, name: "PERSISTENT RESERVE IN, REPORT CAPABILITIES",
		usage: reserveInUsage(2), dir: DataIn, length: reserveInLength,
		class: classOwn, flags: reserveFlags, run: reportReserveCapabilities,
	},
	reserveInSpec(3, "PERSISTENT RESERVE IN, READ FULL STATUS", (*reservationState).readFullStatus),
	reserveOutSpec(actionRegister, "REGISTER"),
	reserveOutSpec(actionReserve, "RESERVE"),
	reserveOutSpec(actionRelease, "RELEASE"),
	reserveOutSpec(actionClear, "CLEAR"),
	reserveOutSpec(actionPreempt, "PREEMPT"),
	reserveOutSpec(actionPreemptAbort, "PREEMPT AND ABORT"),
	reserveOutSpec(actionRegisterIgnore, "REGISTER AND IGNORE EXISTING KEY"),
	reserveOutSpec(actionRegisterAndMove, "REGISTER AND MOVE"),
}

// reserveFlags let reservation commands run on an unready unit or standby port, as fencing needs.
const reserveFlags = passUnready | passALUA

func reserveInUsage(action byte) []byte {
	return []byte{opPersistentReserveIn, action, 0, 0, 0, 0, 0, 0xFF, 0xFF, 0x00}
}

func reserveInLength(cdb *[16]byte) int { return be16(cdb[7:]) }

func reserveOutLength(cdb *[16]byte) int { return int(be32(cdb[5:])) }

func reserveInSpec(action byte, name string, read func(*reservationState) []byte) commandSpec {
	run := func(c *Command) {
		state := c.lu.reservations.load()
		if state.reserved6 {
			c.rejectStatus(ReservationConflict)
			return
		}
		c.reply(read(state))
	}
	return commandSpec{opcode: opPersistentReserveIn, action: int(action), name: name, usage: reserveInUsage(action),
		dir: DataIn, length: reserveInLength, class: classOwn, flags: reserveFlags, run: run}
}

func reserveOutSpec(action reservationAction, name string) commandSpec {
	usage := []byte{opPersistentReserveOut, byte(action), 0xFF, 0, 0, 0xFF, 0xFF, 0xFF, 0xFF, 0x00}
	return commandSpec{opcode: opPersistentReserveOut, action: int(action), name: "PERSISTENT RESERVE OUT, " + name, usage: usage,
		dir: DataOut, length: reserveOutLength, class: classOwn, flags: reserveFlags | notIdempotent | savesRecord,
		run: persistentReserveOut}
}

func reportReserveCapabilities(c *Command) {
	state := c.lu.reservations.load()
	if state.reserved6 {
		c.rejectStatus(ReservationConflict)
		return
	}
	c.reply(state.reportCapabilities(c.target.opts.Reservations.Store != nil))
}

func persistentReserveOut(c *Command) {
	t := c.target
	scope := &reservationScope{ports: c.ports(), initiators: t.initiatorPorts, persistent: t.opts.Reservations.Store != nil}
	req, v := parseReservationOut(&c.CDB, c.Data, c.itl.id(), scope)
	if v.status != Good {
		c.completeWith(v)
		return
	}
	c.lu.runExclusive(c, func(c *Command) { c.lu.applyRequest(c, req) })
}

// initiatorPorts lists the initiator ports that are logged in under an iSCSI node name.
func (t *Target) initiatorPorts(node string) (ports []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for n := range t.nexuses {
		if strings.HasPrefix(n.initiator, node+isidSeparator) {
			ports = append(ports, n.initiator)
		}
	}
	return ports
}

func reserve6(c *Command) { c.changeReserve6((*reservationState).reserve6) }

func release6(c *Command) { c.changeReserve6((*reservationState).release6) }

func (c *Command) changeReserve6(change func(*reservationState, nexusID) (*reservationState, commandResult)) {
	if !c.lu.supports(c.spec) {
		c.reject(senseInvalidOpcode)
		return
	}
	c.lu.runExclusive(c, func(c *Command) {
		next, v := change(c.lu.reservations.load(), c.itl.id())
		c.lu.finishChange(c, next, reservationEffects{}, v)
	})
}
