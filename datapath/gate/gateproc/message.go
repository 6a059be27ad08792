package gateproc

import (
	"errors"
	"os"

	"lunar/datapath/gate"
	"lunar/datapath/gate/copyserver"
	"lunar/datapath/gate/link"
	"lunar/datapath/gate/machine"
	"lunar/datapath/md"
)

type operation string

// What lunard asks of the process. Both run the same program, so messages need no version.
const (
	opStart      operation = "start"
	opServe      operation = "serve"
	opOpenCopy   operation = "open copy"
	opCloseCopy  operation = "close copy"
	opNewArray   operation = "new array"
	opCloseArray operation = "close array"
	opAwaitEnd   operation = "await end"
	opStatus     operation = "status"
	opOpen       operation = "open"
	opRead       operation = "read"
	opWrite      operation = "write"
	opAttach     operation = "attach"
	opCover      operation = "cover"
	opDrop       operation = "drop"
	opRemove     operation = "remove"
)

// What the process asks of lunard.
const (
	opConfirm    operation = "confirm"
	opRecordDrop operation = "record drop"
	opRecordMark operation = "record mark"
)

// request has the arguments of all operations.
type request struct {
	Op      operation
	ID      uint64        `json:",omitzero"` // of an array or a copy server; never reused
	Node    string        `json:",omitzero"`
	Gate    string        `json:",omitzero"`
	Hello   link.Hello    `json:",omitzero"`
	Network Network       `json:",omitzero"`
	Target  Target        `json:",omitzero"`
	Path    string        `json:",omitzero"`
	Offset  int64         `json:",omitzero"`
	Size    int64         `json:",omitzero"`
	Data    []byte        `json:",omitzero"`
	Current bool          `json:",omitzero"`
	Cause   machine.Cause `json:",omitzero"`

	Slowdown int `json:",omitzero"`

	socket *os.File // travels as a descriptor
	undo   *request // is sent if the request succeeds after its caller has given up
}

// reply has the results of all operations.
type reply struct {
	Device  uint64          `json:",omitzero"`
	Error   *remoteError    `json:",omitzero"`
	Report  Report          `json:",omitzero"`
	Disk    link.Disk       `json:",omitzero"`
	Data    []byte          `json:",omitzero"`
	Gates   []gate.Status   `json:",omitzero"`
	Outcome machine.Outcome `json:",omitzero"`
}

// sentinels are the errors that errors.Is still recognizes on the other side.
var sentinels = []error{
	machine.ErrLastCopy, gate.ErrClosed, copyserver.ErrClaimed, link.ErrMedium, link.ErrDisk, link.ErrInvalid,
	link.ErrEnded, md.ErrNoMetadata, md.ErrDamaged, os.ErrNotExist,
}

// remoteError is an error of the other side.
type remoteError struct {
	Text      string
	Sentinels uint          // a bit for each one that matches
	Refusal   *link.Refusal `json:",omitzero"`
}

func newRemoteError(err error) *remoteError {
	if err == nil {
		return nil
	}
	e := &remoteError{Text: err.Error()}
	e.Refusal, _ = errors.AsType[*link.Refusal](err)
	for i, sentinel := range sentinels {
		if errors.Is(err, sentinel) {
			e.Sentinels |= 1 << i
		}
	}
	return e
}

func (e *remoteError) Error() string { return e.Text }

func (e *remoteError) Unwrap() (causes []error) {
	for i, sentinel := range sentinels {
		if e.Sentinels&(1<<i) != 0 {
			causes = append(causes, sentinel)
		}
	}
	if e.Refusal != nil {
		causes = append(causes, e.Refusal)
	}
	return causes
}
