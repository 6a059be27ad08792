package load

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"lunar/iscsi/pdu"
	"lunar/iscsi/scsi"
)

// maxImmediate limits a command's data to what every target must accept in one PDU.
const maxImmediate = pdu.DefaultMaxData

// ErrPath means that the path was lost. The command may or may not have taken effect.
var ErrPath = errors.New("path lost")

// CommandResult is a command's status, sense and data.
type CommandResult struct {
	Status scsi.Status
	Sense  uint32 // key, ASC and ASCQ
	Data   []byte
}

const keyUnitAttention = 0x6

// Key returns the sense key.
func (a *CommandResult) Key() byte { return byte(a.Sense >> 16) }

// Err returns an error unless the status is GOOD.
func (a *CommandResult) Err() error {
	if a.Status == scsi.Good {
		return nil
	}
	return fmt.Errorf("status %#02x, sense %06x", uint8(a.Status), a.Sense)
}

// Session is an initiator's session with LUN 0 of a target; one goroutine uses it.
type Session struct {
	conn      net.Conn
	cmdSN     uint32
	expStatSN uint32
	limit     time.Duration
}

// Login opens a session. The initiator's name and isid make the I_T nexus; limit bounds the
// wait for the connection and each command.
func Login(ctx context.Context, portal, target, name string, isid uint32, limit time.Duration) (*Session, error) {
	return openSession(ctx, portal, target, name, isid, limit, limit)
}

// TryLogin is Login for a caller that tries again or has other paths: it waits a second at most for
// the connection.
func TryLogin(ctx context.Context, portal, target, name string, isid uint32, limit time.Duration) (*Session, error) {
	return openSession(ctx, portal, target, name, isid, min(limit, time.Second), limit)
}

// DeclareMultipath asks for the target port groups, as multipath software does on each new path. A node that cannot
// serve then refuses the session's I/O instead of holding it. After an error the session is closed.
func (s *Session) DeclareMultipath() error {
	const maxAttentions = 16
	for range maxAttentions {
		a, err := s.Do(ReportGroups(), nil, 256)
		if err != nil {
			s.Close()
			return err
		}
		if a.Status != scsi.CheckCondition || a.Key() != keyUnitAttention {
			break
		}
	}
	return nil
}

func openSession(
	ctx context.Context, portal, target, name string, isid uint32, dialLimit, limit time.Duration,
) (*Session, error) {
	dialer := net.Dialer{Timeout: dialLimit}
	conn, err := dialer.DialContext(ctx, "tcp", portal)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrPath, err)
	}
	s := &Session{conn: conn, cmdSN: 1, limit: limit}
	if err := s.login(target, name, isid); err != nil {
		_ = conn.Close()
		return nil, err
	}
	return s, nil
}

func (s *Session) login(target, name string, isid uint32) error {
	var h pdu.Header
	h.Reset(pdu.OpLoginRequest, pdu.LoginFlags(true, false, pdu.StageOperational, pdu.StageFull))
	h.SetImmediate()
	id := pdu.LoginRequest{Header: &h}.ISID()
	id[0] = 0x80
	binary.BigEndian.PutUint32(id[2:], isid)
	h.SetCmdSN(s.cmdSN)
	var keys []byte
	for _, p := range []pdu.Pair{{Key: "InitiatorName", Value: name}, {Key: "TargetName", Value: target}, {Key: "SessionType", Value: "Normal"}} {
		keys = pdu.AppendPair(keys, p.Key, p.Value)
	}
	if err := s.send(&h, keys); err != nil {
		return err
	}
	answer, _, err := s.receive()
	if err != nil {
		return err
	}
	if status := (pdu.LoginResponse{Header: &answer}).Status(); status != pdu.LoginSuccess {
		return fmt.Errorf("%w: login to %s: status %04x", ErrPath, target, uint16(status))
	}
	return nil
}

// Close ends the connection, and with it the session.
func (s *Session) Close() { _ = s.conn.Close() }

func (s *Session) send(h *pdu.Header, data []byte) error {
	h.SetDataLen(len(data))
	h.SetExpStatSN(s.expStatSN)
	packet := append(append(h[:], data...), make([]byte, pdu.Pad(len(data)))...)
	if err := s.conn.SetDeadline(time.Now().Add(s.limit)); err != nil {
		return fmt.Errorf("%w: %w", ErrPath, err)
	}
	if _, err := s.conn.Write(packet); err != nil {
		return fmt.Errorf("%w: %w", ErrPath, err)
	}
	return nil
}

func (s *Session) receive() (h pdu.Header, data []byte, err error) {
	if _, err = io.ReadFull(s.conn, h[:]); err == nil {
		data = make([]byte, h.DataLen()+pdu.Pad(h.DataLen()))
		_, err = io.ReadFull(s.conn, data)
	}
	if err != nil {
		return h, nil, fmt.Errorf("%w: %w", ErrPath, err)
	}
	switch {
	case h.Opcode() == pdu.OpDataIn && !(pdu.DataIn{Header: &h}).HasStatus():
	case h.Opcode() == pdu.OpNopIn && h.ITT() == pdu.NoTag: // does not advance StatSN
		s.expStatSN = h.StatSN()
	default:
		s.expStatSN = h.StatSN() + 1
	}
	return h, data[:h.DataLen()], nil
}

// Do runs a CDB with at most 8 KiB of data out; want is how much data it may return. An error wraps
// ErrPath, and the session is of no use after it.
func (s *Session) Do(cdb, out []byte, want int) (a CommandResult, err error) {
	if err := s.Begin(cdb, out, want); err != nil {
		return a, err
	}
	return s.Await()
}

// Begin is the first half of Do: it sends the command.
func (s *Session) Begin(cdb, out []byte, want int) error {
	if len(out) > maxImmediate {
		return fmt.Errorf("%d bytes of data out, %d at most", len(out), maxImmediate)
	}
	var h pdu.Header
	h.Reset(pdu.OpSCSICommand, pdu.FlagFinal)
	switch {
	case want > 0:
		h.SetFlags(pdu.FlagFinal | pdu.FlagRead)
	case len(out) > 0:
		h.SetFlags(pdu.FlagFinal | pdu.FlagWrite)
	}
	h.SetITT(s.cmdSN)
	h.SetCmdSN(s.cmdSN)
	s.cmdSN++
	command := pdu.SCSICommand{Header: &h}
	command.SetEDTL(uint32(max(want, len(out))))
	copy(command.CDB(), cdb)
	return s.send(&h, out)
}

// Manage runs a task management function, ABORT TASK for the command that was begun last. It
// discards that command's answer.
func (s *Session) Manage(f pdu.TaskFunction) (pdu.TaskResult, error) {
	var h pdu.Header
	h.Reset(pdu.OpTaskRequest, pdu.FlagFinal|byte(f))
	h.SetImmediate()
	h.SetITT(1<<31 | s.cmdSN)
	h.SetCmdSN(s.cmdSN)
	request := pdu.TaskRequest{Header: &h}
	if request.SetRefTag(pdu.NoTag); f == pdu.AbortTask {
		request.SetRefTag(s.cmdSN - 1)
		request.SetRefCmdSN(s.cmdSN - 1)
	}
	err := s.send(&h, nil)
	for err == nil && h.Opcode() != pdu.OpTaskResponse {
		h, _, err = s.receive()
	}
	return pdu.TaskResponse{Header: &h}.Result(), err
}

// Await is the second half of Do: it returns the answer.
func (s *Session) Await() (a CommandResult, err error) {
	for {
		h, data, err := s.receive()
		if err != nil {
			return a, err
		}
		switch h.Opcode() {
		case pdu.OpDataIn:
			a.Data = append(a.Data, data...)
			if d := (pdu.DataIn{Header: &h}); d.HasStatus() {
				a.Status = scsi.Status(d.Status())
				return a, nil
			}
		case pdu.OpSCSIResponse:
			a.Status = scsi.Status(pdu.SCSIResponse{Header: &h}.Status())
			if len(data) >= 16 {
				a.Sense = uint32(data[4]&0xF)<<16 | uint32(data[14])<<8 | uint32(data[15])
			}
			return a, nil
		case pdu.OpNopIn:
			if err := s.pong(&h); err != nil {
				return a, err
			}
		case pdu.OpAsync:
			if (pdu.Async{Header: &h}).Event() != pdu.AsyncSCSI { // SCSI events concern other LUNs
				return a, fmt.Errorf("%w: got %v", ErrPath, h.Opcode())
			}
		default:
			return a, fmt.Errorf("%w: got %v", ErrPath, h.Opcode())
		}
	}
}

// pong answers a ping of the target.
func (s *Session) pong(ping *pdu.Header) error {
	if ping.TTT() == pdu.NoTag {
		return nil
	}
	var h pdu.Header
	h.Reset(pdu.OpNopOut, pdu.FlagFinal)
	h.SetImmediate()
	h.SetLUN(ping.LUN())
	h.SetITT(pdu.NoTag)
	h.SetTTT(ping.TTT())
	h.SetCmdSN(s.cmdSN)
	return s.send(&h, nil)
}
