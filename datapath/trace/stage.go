package trace

// Stage is a phase in the processing of a command. The times of the stages that a command passes
// add up to its latency.
type Stage uint8

// The stages, in their order.
const (
	Decode   Stage = iota // from the arrival of its last header bytes until it is decoded
	Limit                 // until its turn under its image's limit
	Data                  // until it has its Data-Out and a buffer, and may start
	Layout                // until its I/O is mapped; includes recalls and pauses
	Queue                 // until the kernel has its I/O
	Device                // until the completion of its last I/O is reaped
	Redirect              // through the coordinator
	Execute               // other work of the device server
	Answer                // until its answer is in the socket
	NumStages
)

var stages = [NumStages]struct{ name, about string }{
	Decode:   {"decode", "waiting for earlier commands, a buffer or the lane"},
	Limit:    {"limit", "waiting for the image's QoS limit"},
	Data:     {"data", "waiting for the initiator's write data"},
	Layout:   {"layout", "mapping the I/O, including any recall, pause or repair"},
	Queue:    {"queue", "waiting in the ring or device queue"},
	Device:   {"device", "waiting for the disk"},
	Redirect: {"redirect", "waiting for the coordinator and its network"},
	Execute:  {"execute", "other SCSI processing"},
	Answer:   {"answer", "writing the response to the socket"},
}

// String returns the name of the stage.
func (s Stage) String() string { return stages[s].name }

// About briefly describes when the stage begins and ends.
func (s Stage) About() string { return stages[s].about }

// Op is a kind of command.
type Op uint8

// The kinds of commands.
const (
	Read Op = iota
	Write
	Other
	NumOps
)

// String returns the name of the kind.
func (o Op) String() string { return [NumOps]string{"read", "write", "other"}[o] }

// ops classifies commands by operation code. simple marks those with a single I/O.
var ops = func() (table [256]struct {
	kind   Op
	simple bool
}) {
	for i := range table {
		table[i].kind = Other
	}
	for _, code := range [...]byte{0x08, 0x28, 0xA8, 0x88} { // READ
		table[code].kind, table[code].simple = Read, true
	}
	for _, code := range [...]byte{0x0A, 0x2A, 0xAA, 0x8A} { // WRITE
		table[code].kind, table[code].simple = Write, true
	}
	// WRITE AND VERIFY, COMPARE AND WRITE, WRITE SAME
	for _, code := range [...]byte{0x2E, 0xAE, 0x8E, 0x89, 0x41, 0x93} {
		table[code].kind = Write
	}
	return table
}()

// timedCommand is a command in flight. Times are in ns of the Tracer's clock; 0 means not yet.
type timedCommand struct {
	series *series
	next   uint32 // free list

	bytes    int32
	opcode   byte
	status   uint8
	inPieces bool // it has started more than once, and not all of its I/O is timed
	cdb      [16]byte

	received, decoded, admitted, started, queued, entered, completed, redirected, executed int64
}

// stageTimes holds the time that a command spent in each stage.
type stageTimes struct {
	took [NumStages]int64
	has  uint16 // bit s is set if it passed stage s
	at   int64
}

// endStage ends stage s at time t, unless t is 0. A duration is never negative.
func (p *stageTimes) endStage(s Stage, t int64) {
	if t == 0 {
		return
	}
	t = max(t, p.at)
	p.took[s], p.at = t-p.at, t
	p.has |= 1 << s
}

// split fills p for a command that was answered at now. Stages that it skipped stay zero.
func (c *timedCommand) split(p *stageTimes, now int64) {
	p.at = c.received
	p.endStage(Decode, c.decoded)
	if c.decoded == 0 {
		p.endStage(Decode, c.started)
	} else {
		p.endStage(Limit, c.admitted)
		p.endStage(Data, c.started)
	}
	switch {
	case c.queued != 0:
		p.endStage(Layout, c.queued)
		p.endStage(Queue, c.entered)
		p.endStage(Device, c.completed)
	case c.redirected != 0:
		p.endStage(Layout, c.redirected)
	}
	if c.redirected != 0 {
		p.endStage(Redirect, c.executed)
	} else {
		p.endStage(Execute, c.executed)
	}
	p.endStage(Answer, now)
}
