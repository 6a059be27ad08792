package iscsi

import (
	"bytes"
	"encoding/binary"
	"slices"

	"lunar/iscsi/pdu"
	"lunar/iscsi/scsi"
)

// simCommand is a SCSI command as its initiator sees it.
type simCommand struct {
	conn      *simConn
	id        uint32
	itt, sn   uint32
	lun       int
	lba       int
	immediate bool
	cdb       []byte
	flags     byte // R and W
	attr      byte
	length    int // bytes that the CDB asks to move, or one of the values below
	edtl      int
	want      int    // bytes of Data-Out that the target may ask for
	media     bool   // reads or writes blocks
	data      []byte // Data-Out, edtl bytes
	results   []commandResult
	flawed    bool // the transport has to refuse it with one of results

	order          int // of sending, over all connections
	issued         int // the world's clock when it was sent
	settled        int // the clock when its outcome was known; 0 until then
	good           bool
	sent           int  // bytes of want that went out
	mayEndSilently bool // a task management function may end it silently
	stored         int  // bytes of its write that have reached the disk
	claimed        bool // the whole write has reached the disk
	diskFailed     bool // a piece of its write has failed

	got     []byte // Data-In
	dataSN  uint32
	r2tSN   uint32
	asked   int // end of the Data-Out that was unsolicited or requested
	burst   int // Data-In bytes of the sequence
	waiting int // outstanding R2Ts
}

const (
	lengthOpen    = -1 // the target decides
	lengthCrossed = -2 // the CDB and the PDU are at odds
)

// commandResult is a status, with key, ASC and ASCQ where it has sense data.
type commandResult struct {
	status scsi.Status
	sense  [3]byte
}

func checkCondition(key, asc, ascq byte) commandResult {
	return commandResult{scsi.CheckCondition, [3]byte{key, asc, ascq}}
}

// The results for broken Data-Out (RFC 7143 §11.4.7.2) and for bad CDBs.
var (
	resultUnsolicited = checkCondition(0xb, 0x0c, 0x0c)
	resultAmount      = checkCondition(0xb, 0x0c, 0x0d)
	resultCRC         = checkCondition(0xb, 0x47, 0x05)
	resultOpcode      = checkCondition(5, 0x20, 0)
	resultRange       = checkCondition(5, 0x21, 0)
	resultPartBlock   = checkCondition(5, 0x0e, 0x03)
	resultNoUnit      = checkCondition(5, 0x25, 0)
)

const simBlocks = 96 // of a LUN

// simKinds makes commands; more than one entry makes a kind more frequent.
var simKinds = []func(*simCommand){
	makeRead, makeRead, makeRead, makeRead, makeWrite, makeWrite, makeWrite, makeWrite, makeWrite, makeWrite,
	makeReady, makeInquiry, makeFlush, makeBeyond, makeUnknown, makeAbortedStatus, makeCrossed,
}

func (cmd *simCommand) rnd(n int) int { return cmd.conn.world.rnd.IntN(n) }

// pickRange usually picks few blocks, so that commands overlap.
func (cmd *simCommand) pickRange() (blocks int) {
	blocks = 1 + cmd.rnd(6)
	if cmd.rnd(5) == 0 {
		blocks = 1 + cmd.rnd(simBlocks)
	}
	cmd.lba = cmd.rnd(simBlocks - blocks + 1)
	cmd.length, cmd.media = blocks*512, true
	return blocks
}

// pickEDTL usually picks the CDB's transfer length.
func (cmd *simCommand) pickEDTL() {
	cmd.edtl = cmd.length
	switch cmd.rnd(12) {
	case 0:
		cmd.edtl += 512 * (1 + cmd.rnd(8))
	case 1:
		cmd.edtl = 512 * cmd.rnd(cmd.length/512+1)
	case 2:
		cmd.edtl = cmd.rnd(cmd.length + 1)
	}
}

func makeRead(cmd *simCommand) {
	cmd.cdb, cmd.flags = read10(0, cmd.pickRange()), pdu.FlagRead
	be.PutUint32(cmd.cdb[2:], uint32(cmd.lba))
	cmd.pickEDTL()
}

func makeWrite(cmd *simCommand) {
	cmd.cdb, cmd.flags = write10(0, cmd.pickRange()), pdu.FlagWrite
	be.PutUint32(cmd.cdb[2:], uint32(cmd.lba))
	cmd.pickEDTL()
	cmd.want = min(cmd.length, cmd.edtl)
	cmd.data = simContent(cmd.id, cmd.lba, cmd.edtl)
	if cmd.want%512 != 0 {
		cmd.results = []commandResult{resultPartBlock}
	}
}

func makeReady(cmd *simCommand)   { cmd.cdb = cdb(0) }
func makeFlush(cmd *simCommand)   { cmd.cdb = cdb(0x35) }
func makeUnknown(cmd *simCommand) { cmd.cdb, cmd.results = cdb(0xff), []commandResult{resultOpcode} }

func makeInquiry(cmd *simCommand) {
	cmd.cdb, cmd.flags, cmd.length, cmd.edtl = cdb(0x12, 0, 0, 0, 96), pdu.FlagRead, lengthOpen, 96
}

func makeBeyond(cmd *simCommand) {
	cmd.cdb, cmd.flags, cmd.length, cmd.edtl = read10(simBlocks-1, 2), pdu.FlagRead, 1024, 1024
	cmd.results = []commandResult{resultRange}
}

// makeAbortedStatus builds a MODE SELECT of the control page that turns TAS on or off.
func makeAbortedStatus(cmd *simCommand) {
	cmd.cdb, cmd.flags, cmd.length, cmd.edtl, cmd.want = cdb(0x15, 0x10, 0, 0, 16), pdu.FlagWrite, 16, 16, 16
	cmd.data = []byte{0, 0, 0, 0, 0x0a, 10, 2, 0x10, 0, byte(cmd.rnd(2) << 6), 0, 0, 0xff, 0xff, 0, 0}
}

// makeCrossed says one direction in the CDB and another in the PDU: nothing may be moved.
func makeCrossed(cmd *simCommand) {
	if cmd.rnd(2) == 0 {
		makeRead(cmd)
		cmd.flags = pdu.FlagWrite
		cmd.data = bytes.Repeat([]byte{0x5c}, cmd.edtl)
	} else {
		makeWrite(cmd)
		cmd.flags, cmd.data, cmd.want, cmd.results = pdu.FlagRead, nil, 0, nil
	}
	cmd.media, cmd.length = false, lengthCrossed
}

// simContent returns a write's data: each block has the write's id, its LBA and derived bytes.
func simContent(id uint32, lba, n int) []byte {
	p := make([]byte, (n+511)&^511)
	for at := 0; at < len(p); at += 512 {
		fillBlock(p[at:at+512], id, lba+at/512)
	}
	return p[:n]
}

func fillBlock(p []byte, id uint32, lba int) {
	if id == 0 {
		clear(p)
		return
	}
	x := uint64(id)<<32 | uint64(lba)
	for at := 0; at < len(p); at += 8 {
		binary.BigEndian.PutUint64(p[at:], x)
		x = x*6364136223846793005 + 1442695040888963407
	}
}

// readable reports whether a read issued at since may find the data of write by in a block: no
// other write began after by ended and was acknowledged before the read. A nil by stands for the
// disk's initial content.
func (w *simWorld) readable(by *simCommand, lun, block, since int) bool {
	for _, o := range w.history[lun][block] {
		covered := by == nil || by.settled > 0 && by.settled < o.issued
		if o.good && o.settled < since && covered {
			return false
		}
	}
	return by == nil || slices.Contains(w.history[lun][block], by)
}

// checkContent compares data read from a LUN with what was written.
func (w *simWorld) checkContent(p []byte, lun, lba, since int) {
	var want [512]byte
	for at := 0; at < len(p); at += 512 {
		got := p[at:min(at+512, len(p))]
		id := uint32(0)
		if len(got) >= 4 {
			id = be.Uint32(got)
		}
		by := w.writes[id]
		fillBlock(want[:], id, lba+at/512)
		switch {
		case len(got) < 4:
		case !bytes.Equal(got, want[:len(got)]):
			w.fail("DataIntact", "LUN %d block %d: torn or foreign: % x", lun, lba+at/512, got[:min(16, len(got))])
		case id != 0 && by == nil || !w.readable(by, lun, lba+at/512, since):
			w.fail("DataCurrent", "LUN %d block %d holds write %d, which is stale", lun, lba+at/512, id)
		}
	}
}

// claim finds the command whose data a backend write carries: all of that piece was sent, the
// pieces before have reached the disk, and the command's fate is open.
func (w *simWorld) claim(lun int, p []byte, off int64) *simCommand {
	for _, cmd := range w.history[lun][off/512] {
		at := int(off) - cmd.lba*512
		end := at + len(p)
		if cmd.settled == 0 && cmd.stored == at && end <= cmd.sent && bytes.Equal(p, cmd.data[at:end]) &&
			(end == cmd.want && !cmd.flawed || end < cmd.want && len(p) >= w.server.pieceSize) {
			cmd.stored = end
			cmd.claimed = end == cmd.want
			return cmd
		}
	}
	w.fail("WriteAsSent", "LUN %d block %d, %d bytes: no command under way sent this", lun, off/512, len(p))
	return nil
}

func (cmd *simCommand) is(attr scsi.TaskAttribute) bool { return cmd.attr == byte(attr) }

// checkOrder checks, when a write reaches the disk, that no command has passed it against the task attributes.
func (cmd *simCommand) checkOrder() {
	for _, o := range cmd.conn.written {
		if o.lun != cmd.lun || o.immediate || cmd.immediate || !pdu.Before(cmd.sn, o.sn) {
			continue
		}
		if o.is(scsi.Ordered) || cmd.is(scsi.Ordered) && !o.is(scsi.HeadOfQueue) {
			cmd.conn.fail("OrderKept", "tag %x has passed tag %x", o.itt, cmd.itt)
		}
	}
	cmd.conn.written = append(cmd.conn.written, cmd)
}

// atDisk counts the backend's writes of the command that have not completed.
func (cmd *simCommand) atDisk() (n int) {
	for _, l := range cmd.conn.world.lanes {
		for _, f := range l.calls {
			if f.cmd == cmd {
				n++
			}
		}
	}
	return n
}

// issue enters the command into the model as it goes out.
func (w *simWorld) issue(cmd *simCommand) {
	w.clock++
	cmd.issued = w.clock
	c := cmd.conn
	c.open = append(c.open, cmd)
	if cmd.media && cmd.want > 0 {
		w.writes[cmd.id] = cmd
		for b := range (cmd.want + 511) / 512 {
			w.history[cmd.lun][cmd.lba+b] = append(w.history[cmd.lun][cmd.lba+b], cmd)
		}
	}
	for _, t := range w.tasks {
		if t.covers(cmd) {
			cmd.mayEndSilently = true
		}
	}
}

// settle ends the command in the model.
func (cmd *simCommand) settle(good bool) {
	c := cmd.conn
	c.world.clock++
	cmd.settled, cmd.good = c.world.clock, good
	c.open = slices.DeleteFunc(c.open, func(o *simCommand) bool { return o == cmd })
	if c.world.rnd.IntN(2) == 0 { // otherwise the rest of its Data-Out is still sent
		c.dropJobs(cmd)
	}
}

// allowed reports whether the target may answer the command like this.
func (cmd *simCommand) allowed(v commandResult) bool {
	w := cmd.conn.world
	switch {
	case v.status == scsi.Good:
		return len(cmd.results) == 0 && !cmd.diskFailed
	case slices.Contains(cmd.results, v):
		return true
	case v.status == scsi.TaskAborted:
		return cmd.mayEndSilently
	case v.status == scsi.TaskSetFull:
		return w.tight || !w.unordered && w.server.overflowLimit < baseOverflow // see awaitOlder
	case cmd.flawed || v.status == scsi.Busy: // BUSY follows an unanswered ping
		return !cmd.flawed
	}
	return v.sense[0] == 6 || v == resultNoUnit && w.remapped || v.sense[0] == 3 && w.wasFaulty
}
