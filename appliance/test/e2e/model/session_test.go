package model

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	"lunar/appliance/test/load"
	"lunar/iscsi/pdu"
	"lunar/iscsi/scsi"
)

const (
	// As open-iscsi does, a session pings a target that is silent, and gives the path up if there is
	// no reply. A command that is only slow does not cost the path.
	pingAfter = 2 * time.Second
	pingLimit = 5 * time.Second

	dialLimit    = 2 * time.Second
	commandLimit = 3 * time.Minute // of a command whose target answers pings

	maxImmediate = 64 << 10 // the default FirstBurstLength
	pingTag      = 1 << 30
	abortTag     = 1 << 31
)

// command is a SCSI command with the data to send, or the number of bytes that it may return.
type command struct {
	cdb, out []byte
	in       int
	fua      bool // the CDB has that bit
}

// session is an iSCSI session with one command at a time. Unlike load.Session it reaches every LUN,
// sends data of any length and pings. After an error it is of no use.
type session struct {
	conn             net.Conn
	in               *bufio.Reader
	cmdSN, expStatSN uint32
	lun              uint64 // of the current command
	out              []byte // its data
	rescans          int    // how often the target has said that its LUNs have changed
	askedForGroups   bool
	release          func() bool
}

// login opens a session with a target, which ends with ctx at the latest.
func login(ctx context.Context, portal, target, initiator string, isid uint32) (*session, error) {
	conn, err := (&net.Dialer{Timeout: dialLimit}).DialContext(ctx, "tcp", portal)
	if err != nil {
		return nil, err
	}
	s := &session{conn: conn, in: bufio.NewReader(conn), cmdSN: 1}
	s.release = context.AfterFunc(ctx, func() { conn.Close() })
	if err := s.negotiate(target, initiator, isid); err != nil {
		s.close()
		return nil, err
	}
	return s, nil
}

func (s *session) negotiate(target, initiator string, isid uint32) error {
	var h pdu.Header
	h.Reset(pdu.OpLoginRequest, pdu.LoginFlags(true, false, pdu.StageOperational, pdu.StageFull))
	h.SetImmediate()
	h.SetCmdSN(s.cmdSN)
	id := pdu.LoginRequest{Header: &h}.ISID()
	id[0] = 0x80
	binary.BigEndian.PutUint32(id[2:], isid)
	keys := pdu.AppendPair(nil, "InitiatorName", initiator)
	keys = pdu.AppendPair(keys, "TargetName", target)
	keys = pdu.AppendPair(keys, "SessionType", "Normal")
	keys = pdu.AppendPair(keys, "MaxRecvDataSegmentLength", "262144")
	if err := s.send(&h, keys); err != nil {
		return err
	}
	h, _, err := s.receive()
	if status := (pdu.LoginResponse{Header: &h}).Status(); err == nil && status != pdu.LoginSuccess {
		err = fmt.Errorf("login status %04x", uint16(status))
	}
	return err
}

func (s *session) close() {
	s.release()
	s.conn.Close()
}

func (s *session) send(h *pdu.Header, data []byte) error {
	h.SetDataLen(len(data))
	h.SetExpStatSN(s.expStatSN)
	s.conn.SetWriteDeadline(time.Now().Add(pingAfter + pingLimit))
	_, err := (&net.Buffers{h[:], data, make([]byte, pdu.Pad(len(data)))}).WriteTo(s.conn)
	return err
}

func (s *session) receive() (h pdu.Header, data []byte, err error) {
	s.conn.SetReadDeadline(time.Now().Add(pingLimit))
	if _, err = io.ReadFull(s.in, h[:]); err != nil {
		return h, nil, err
	}
	data = make([]byte, h.DataLen()+pdu.Pad(h.DataLen()))
	_, err = io.ReadFull(s.in, data)
	switch op := h.Opcode(); {
	case op == pdu.OpDataIn && !(pdu.DataIn{Header: &h}).HasStatus():
	case op == pdu.OpR2T, op == pdu.OpNopIn && h.ITT() == pdu.NoTag:
		s.expStatSN = h.StatSN()
	default:
		s.expStatSN = h.StatSN() + 1
	}
	return h, data[:h.DataLen()], err
}

func (s *session) nop(itt, ttt uint32, lun uint64) error {
	var h pdu.Header
	h.Reset(pdu.OpNopOut, pdu.FlagFinal)
	h.SetImmediate()
	h.SetLUN(lun)
	h.SetITT(itt)
	h.SetTTT(ttt)
	h.SetCmdSN(s.cmdSN)
	return s.send(&h, nil)
}

// errHung is the error of a command that outlasts commandLimit. No fault explains it.
var errHung = fmt.Errorf("no answer within %v, although the target answers pings", commandLimit)

// next returns the next PDU that concerns the current command, and sees to pings on the way.
func (s *session) next() (h pdu.Header, data []byte, err error) {
	for began := time.Now(); time.Since(began) < commandLimit; {
		s.conn.SetReadDeadline(time.Now().Add(pingAfter))
		if _, err = s.in.Peek(1); errors.Is(err, os.ErrDeadlineExceeded) {
			err = s.nop(pingTag, pdu.NoTag, 0)
		}
		if err == nil {
			h, data, err = s.receive()
		}
		switch {
		case err != nil:
		case h.Opcode() == pdu.OpNopIn && h.TTT() != pdu.NoTag:
			err = s.nop(pdu.NoTag, h.TTT(), h.LUN())
		case h.Opcode() == pdu.OpNopIn:
		case h.Opcode() == pdu.OpAsync && (pdu.Async{Header: &h}).Event() == pdu.AsyncSCSI:
			s.rescans++
		default:
			return h, data, nil
		}
		if err != nil {
			return h, nil, err
		}
	}
	return h, nil, errHung
}

// run sends a command and returns its result. It repeats the command only after a unit attention.
func (s *session) run(lun uint16, c command) (a load.CommandResult, err error) {
	for range maxAttentions {
		if err = s.start(lun, c); err == nil {
			a, err = s.await()
		}
		if err != nil || a.Key() != keyUnitAttention {
			break
		}
	}
	return a, err
}

// start sends a command. await or abort must follow.
func (s *session) start(lun uint16, c command) error { return s.startWith(lun, c, maxImmediate) }

// startWith is start with at most so many bytes of immediate data.
func (s *session) startWith(lun uint16, c command, immediate int) error {
	var h pdu.Header
	h.Reset(pdu.OpSCSICommand, pdu.FlagFinal)
	switch {
	case c.in > 0:
		h.SetFlags(pdu.FlagFinal | pdu.FlagRead)
	case len(c.out) > 0:
		h.SetFlags(pdu.FlagFinal | pdu.FlagWrite)
	}
	s.lun, s.out = pdu.EncodeLUN(uint32(lun)), c.out
	h.SetLUN(s.lun)
	h.SetITT(s.cmdSN)
	h.SetCmdSN(s.cmdSN)
	s.cmdSN++
	request := pdu.SCSICommand{Header: &h}
	request.SetEDTL(uint32(max(c.in, len(c.out))))
	copy(request.CDB(), c.cdb)
	return s.send(&h, c.out[:min(len(c.out), immediate)])
}

func (s *session) await() (a load.CommandResult, err error) {
	for {
		h, data, err := s.next()
		if err != nil {
			return a, err
		}
		switch h.Opcode() {
		case pdu.OpR2T:
			if err := s.sendSolicited(pdu.R2T{Header: &h}); err != nil {
				return a, err
			}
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
		default:
			return a, fmt.Errorf("got %v", h.Opcode())
		}
	}
}

func (s *session) sendSolicited(r pdu.R2T) error {
	end := r.Offset() + r.Length()
	for at, sn := r.Offset(), uint32(0); at < end; at, sn = at+maxImmediate, sn+1 {
		var h pdu.Header
		h.Reset(pdu.OpDataOut, 0)
		if at+maxImmediate >= end {
			h.SetFlags(pdu.FlagFinal)
		}
		h.SetLUN(s.lun)
		h.SetITT(r.ITT())
		h.SetTTT(r.TTT())
		pdu.DataOut{Header: &h}.SetDataSN(sn)
		pdu.DataOut{Header: &h}.SetOffset(at)
		if err := s.send(&h, s.out[at:min(at+maxImmediate, end)]); err != nil {
			return err
		}
	}
	return nil
}

// abort sends ABORT TASK for the current command, and reports whether that came before its answer.
func (s *session) abort() (inTime bool, err error) {
	var h pdu.Header
	h.Reset(pdu.OpTaskRequest, pdu.FlagFinal|byte(pdu.AbortTask))
	h.SetImmediate()
	h.SetLUN(s.lun)
	h.SetITT(abortTag | s.cmdSN)
	h.SetCmdSN(s.cmdSN)
	pdu.TaskRequest{Header: &h}.SetRefTag(s.cmdSN - 1)
	pdu.TaskRequest{Header: &h}.SetRefCmdSN(s.cmdSN - 1)
	inTime, err = true, s.send(&h, nil)
	for err == nil && h.Opcode() != pdu.OpTaskResponse {
		h, _, err = s.next()
		inTime = inTime && h.Opcode() != pdu.OpSCSIResponse
	}
	return inTime, err
}
