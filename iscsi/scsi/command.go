package scsi

// Direction is the direction of a command's data, as the initiator sees it.
type Direction uint8

// The directions of SPC-4; bidirectional commands are not supported.
const (
	NoData Direction = iota
	DataIn
	DataOut
)

// MaxData bounds Command.Data: one buffer of the host's pool.
const MaxData = 1 << 20

// MaxTransfer bounds Command.Length and is reported as the MAXIMUM TRANSFER LENGTH. By default ESXi
// passes its guests' transfers through up to this length.
const MaxTransfer = 32 << 20

// Command is one SCSI task between the transport and the device server. The transport owns it and
// its buffers and may reuse it once Done was called. A command is used on one lane only.
type Command struct {
	CDB   [16]byte
	LUN   uint64 // the eight bytes of SAM-5 §4.7, big endian, as received
	Nexus *Nexus
	Lane  int
	Tag   uint32 // initiator task tag, for task management and logs
	Attr  TaskAttribute
	// Expected is the expected data transfer length (EDTL) of the command PDU, which WRITE SAME and
	// COMPARE AND WRITE check; the transport sets it before Decode.
	Expected int

	// Target.Decode sets Direction and Length. Length is at most MaxData, or MaxTransfer if More is
	// set; a command that asks for more than the device server accepts has Length 0 and is refused
	// by Execute. Before Done the device server sets Length to the bytes that the command had to
	// transfer, from which Residual is computed.
	Direction Direction
	Length    int // bytes that the CDB asks to move

	// Data is the transport's buffer of min(Length, Expected) bytes, or of one piece if InPieces is
	// true. For DataOut it is filled before Execute; for DataIn the device server fills
	// Data[:Count].
	Data []byte

	// PieceBuffers lets the backend work on several pieces while the transport moves another. Decode
	// clears it. If MayPipeline is true, the transport may set it before Execute, to at most
	// MaxPieceBuffers buffers as long as the first piece. Data of piece i must then be at the start of
	// PieceBuffers[i%len(PieceBuffers)]. The other buffers belong to the device server until Done.
	PieceBuffers [][]byte

	// Set by the device server before Done.
	Count  int // bytes of DataIn that are valid
	Status Status
	Sense  []byte // fixed or descriptor format, nil if none; valid until Done returns

	// Done is called once, on Lane, possibly before Execute returns. The transport sets it once
	// per Command, so that no closure is made per task.
	Done func(*Command)

	// More is called on Lane whenever a piece of the transfer is done and another follows. The
	// transport sends Data[:Count] or receives the next piece, sets Data, and calls Continue. Like
	// Done it is set once. If it is nil, Data is always the whole transfer.
	More func(*Command)

	// Stale is called on Lane when a modifying command has waited for older tasks. If it reports that
	// the initiator may have given the command up, that ends with BUSY. It may be nil.
	Stale func() bool

	// Confirm is called on Lane if Stale reports true before a step that changes the medium. The
	// transport asks the initiator for a sign of life and later calls Confirmed, unless an abort
	// has ended the command first. If it is nil, the steps do not ask Stale.
	Confirm func()

	task // the device server's own state, kept in the Command so that nothing is allocated
}

// Residual returns the residual count of a completed command for the expected data transfer length
// edtl: positive for an overflow, negative for an underflow (RFC 7143 §11.4.5).
func (c *Command) Residual(edtl int) int { return c.Length - edtl }

// Changes reports, after Decode, whether the command may modify data or shared state.
func (c *Command) Changes() bool {
	return c.Direction != DataIn && c.spec != nil && c.spec.class >= classWrite
}

// Silent reports whether the task was aborted and must get no response (SAM-5 §5.6).
func (c *Command) Silent() bool { return c.Status == TaskAborted && c.silent }
