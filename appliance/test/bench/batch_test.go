package main

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"lunar/appliance/test/lab"
)

// The limits of a strictTarget, all far below what the client offers.
const (
	strictWindow  = 3
	strictSegment = 1024
	strictFirst   = 2048
	strictBurst   = 4096
	strictBlock   = 8 << 10
	strictSize    = checkBlocks * strictBlock
	noTag         = 0xffffffff
)

var be = binary.BigEndian

// strictTarget serves one connection from a file, and fails the test if the client exceeds a limit.
type strictTarget struct {
	t                     *testing.T
	immediate, initialR2T bool
	// spoil may change each PDU that is sent for a read or write.
	spoil func(header, data []byte)
	// cached keeps the data from the file.
	cached bool

	conn     net.Conn
	file     *os.File
	content  []byte
	expected uint32 // CmdSN
	answered uint32 // commands
	writes   map[uint32]*strictWrite
	pongs    int
}

// strictWrite is a write whose data is arriving.
type strictWrite struct {
	offset, length uint32
	have, allowed  uint32
}

func (s *strictTarget) require(ok bool, what string) {
	if !ok {
		s.t.Errorf("the client broke the rule of %s", what)
	}
}

// send sends a PDU. words holds fields of the header by their offsets.
func (s *strictTarget) send(opcode, flags byte, task uint32, data []byte, words map[int]uint32) {
	pdu := make([]byte, 48+(len(data)+3)&^3)
	pdu[0], pdu[1] = opcode, flags
	be.PutUint32(pdu[4:], uint32(len(data)))
	be.PutUint32(pdu[16:], task)
	be.PutUint32(pdu[28:], s.expected)
	be.PutUint32(pdu[32:], s.answered+strictWindow)
	for at, value := range words {
		be.PutUint32(pdu[at:], value)
	}
	copy(pdu[48:], data)
	if s.spoil != nil && s.answered > 2 && opcode != 0x26 {
		s.spoil(pdu[:48], pdu[48:])
	}
	_, _ = s.conn.Write(pdu) // a client that gives up closes the connection
}

func (s *strictTarget) serve() {
	for h := make([]byte, 48); ; {
		if _, err := io.ReadFull(s.conn, h); err != nil {
			return
		}
		length := be.Uint32(h[4:])
		data := make([]byte, (length+3)&^3)
		if _, err := io.ReadFull(s.conn, data); err != nil {
			return
		}
		s.require(length <= strictSegment, "MaxRecvDataSegmentLength")
		s.handle(h, data[:length])
	}
}

func (s *strictTarget) handle(h, data []byte) {
	task := be.Uint32(h[16:])
	switch h[0] & 0x3f {
	case 0x00:
		s.require(be.Uint32(h[20:]) == 7, "pings")
		s.pongs++
	case 0x01:
		s.require(be.Uint32(h[24:]) == s.expected && s.expected <= s.answered+strictWindow, "CmdSN")
		s.expected++
		s.command(task, h, data)
	case 0x03:
		word := map[bool]string{true: "Yes", false: "No"}
		keys := fmt.Appendf(nil, "MaxRecvDataSegmentLength=%d FirstBurstLength=%d MaxBurstLength=%d "+
			"ImmediateData=%s InitialR2T=%s ",
			strictSegment, strictFirst, strictBurst, word[s.immediate], word[s.initialR2T])
		s.expected = be.Uint32(h[24:])
		s.send(0x23, 0x87, task, bytes.ReplaceAll(keys, []byte{' '}, []byte{0}), nil)
		s.send(0x20, 0x80, noTag, []byte("odd"), map[int]uint32{20: 7})
	case 0x05:
		s.require(be.Uint32(h[40:]) == s.writes[task].have, "offsets")
		s.store(task, h, data)
	case 0x06:
		s.send(0x26, 0x80, task, nil, nil)
	}
}

func (s *strictTarget) command(task uint32, h, data []byte) {
	cdb := h[32:]
	offset, length := be.Uint32(cdb[6:])*512, be.Uint32(cdb[10:])*512
	switch cdb[0] {
	case 0x8a:
		w := &strictWrite{offset: offset, length: length, allowed: strictFirst}
		s.writes[task] = w
		s.require(s.immediate || len(data) == 0, "ImmediateData")
		s.require(!s.initialR2T || h[1]&0x80 != 0, "InitialR2T")
		s.store(task, h, data)
		return
	case 0x88:
		for at := uint32(0); at < length; at += strictBurst {
			s.send(0x25, 0x80, task, s.content[offset+at:][:strictBurst], map[int]uint32{40: at})
		}
	case 0x9e:
		s.send(0x25, 0x80, task, be.AppendUint32(be.AppendUint64(nil, strictSize/512-1), 512), nil)
	}
	s.respond(task)
}

func (s *strictTarget) respond(task uint32) {
	s.answered++
	s.send(0x21, 0x80, task, nil, nil)
}

// store takes a write's data. At the end of a burst it asks for the next one, or answers.
func (s *strictTarget) store(task uint32, h, data []byte) {
	w := s.writes[task]
	copy(s.content[w.offset+w.have:], data)
	w.have += uint32(len(data))
	s.require(w.have <= w.allowed, "bursts")
	switch {
	case h[1]&0x80 == 0:
	case w.have < w.length:
		w.allowed = min(w.have+strictBurst, w.length)
		s.send(0x31, 0x80, task, nil, map[int]uint32{20: task, 40: w.have, 44: w.allowed - w.have})
	default:
		if !s.cached {
			if _, err := s.file.WriteAt(s.content[w.offset:][:w.length], int64(w.offset)); err != nil {
				s.t.Error(err)
			}
		}
		s.respond(task)
	}
}

// run calls client with the target's URL, and returns when the connection has ended.
func (s *strictTarget) run(t *testing.T, client func(url string) error) error {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s.t, s.content, s.writes = t, make([]byte, strictSize), map[uint32]*strictWrite{}
	if s.file, err = os.Create(filepath.Join(t.TempDir(), "disk")); err != nil {
		t.Fatal(err)
	}
	defer s.file.Close()
	if err := s.file.Truncate(strictSize); err != nil {
		t.Fatal(err)
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		if conn, err := listener.Accept(); err == nil {
			s.conn = conn
			s.serve()
			_ = conn.Close()
		}
	}()
	err = client(fmt.Sprintf("iscsi://%s/%s/0", listener.Addr(), iqn))
	_ = listener.Close()
	<-ended
	return err
}

// in returns a spoil function that changes the PDUs of one opcode.
func in(opcode byte, change func(header, data []byte)) func(header, data []byte) {
	return func(header, data []byte) {
		if header[0] == opcode {
			change(header, data)
		}
	}
}

func TestBatchClient(t *testing.T) {
	if _, err := exec.LookPath("gcc"); err != nil {
		t.Skip("gcc is not installed: appliance/test/packages.sh bench")
	}
	batch := filepath.Join(t.TempDir(), "batch")
	if err := compile(t.Context(), "client/batch.c", batch); err != nil {
		t.Fatal(err)
	}
	cases := []struct {
		name   string
		target strictTarget
		verb   string // of a run that is no check
		want   string // in the error
	}{
		{name: "immediate and unsolicited data", target: strictTarget{immediate: true}},
		{name: "immediate data", target: strictTarget{immediate: true, initialR2T: true}},
		{name: "unsolicited data"},
		{name: "solicited data", target: strictTarget{initialR2T: true}},
		{"a wrong byte", strictTarget{spoil: in(0x25, func(_, d []byte) { d[len(d)-1]++ })}, "", "wrong data"},
		{"data that is not in the file", strictTarget{cached: true}, "", "does not hold"},
		{"BUSY", strictTarget{spoil: in(0x21, func(h, _ []byte) { h[3] = 8 })}, "write", "not GOOD"},
		{"a target failure", strictTarget{spoil: in(0x21, func(h, _ []byte) { h[2] = 1 })}, "read", "not GOOD"},
		{"a residual", strictTarget{spoil: in(0x21, func(h, _ []byte) { h[1] |= 2 })}, "read", "residual"},
		{"a short read", strictTarget{spoil: in(0x25, func(h, _ []byte) { h[1] |= 1 })}, "read", "before all data"},
		{"a short write", strictTarget{spoil: in(0x31, func(h, _ []byte) { h[0] = 0x21 })}, "write", "before all data"},
		{"data twice", strictTarget{spoil: in(0x25, func(h, _ []byte) { clear(h[40:44]) })}, "read", "out of place"},
		{"another tag", strictTarget{spoil: in(0x21, func(h, _ []byte) { h[16]++ })}, "write", "no command"},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			err := c.target.run(t, func(url string) error {
				load := Workload{Write: c.verb == "write", Random: true, Block: strictBlock, Depth: 8, Connections: 1}
				if c.verb == "" {
					return checkData(t.Context(), batch, url, c.target.file.Name(), load)
				}
				_, err := lab.Run(t.Context(), append([]string{batch}, load.arguments(url, 0)...)...)
				return err
			})
			if (err == nil) != (c.want == "") || !strings.Contains(fmt.Sprint(err), c.want) {
				t.Errorf("got %v, want %q", err, c.want)
			}
			if c.target.pongs != 1 {
				t.Errorf("%d answers to one ping", c.target.pongs)
			}
		})
	}
}
