package link

import (
	"bytes"
	"errors"
	"io"
	"net"
	"testing"
	"time"

	"lunar/datapath/wire/nbd"
)

// script is a connection whose peer sends fixed bytes.
type script struct {
	net.Conn
	in  io.Reader
	out bytes.Buffer
}

func (s *script) Read(p []byte) (int, error)  { return s.in.Read(p) }
func (s *script) Write(p []byte) (int, error) { return s.out.Write(p) }
func (s *script) Close() error                { return nil }
func (s *script) SetDeadline(time.Time) error { return nil }

func FuzzHello(f *testing.F) {
	var b bytes.Buffer
	writeHello(&b, testHello)
	f.Add(b.Bytes())
	f.Add([]byte(magic + "\x00\x01\x00\x09\x00\x00\x00\x00\x00\x00\x00\x07\xff"))
	f.Fuzz(func(t *testing.T, data []byte) {
		h, err := readHello(bytes.NewReader(data))
		if err != nil {
			return
		}
		var b bytes.Buffer
		writeHello(&b, h)
		if again, err := readHello(&b); again != h {
			t.Errorf("%+v became %+v: %v", h, again, err)
		}
	})
}

// FuzzServe gives a server arbitrary requests. It must end, and close its session.
func FuzzServe(f *testing.F) {
	for _, length := range []uint32{0, 512, MaxTransfer + 1} {
		conn := new(script)
		wire := nbd.NewTransmission(conn, 9)
		wire.AddRequest(nbd.Header{Command: uint16(Write), Length: 512}, make([]byte, 512))
		for _, command := range []uint16{0, 3, 4, 9, 2} {
			wire.AddRequest(nbd.Header{Command: command, Offset: 512, Length: length}, nil)
		}
		wire.Send()
		f.Add(conn.out.Bytes())
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		var in bytes.Buffer
		writeHello(&in, testHello)
		in.Write(data)
		m := newManual(4096)
		m.atOnce = true
		Serve(t.Context(), &script{in: &in}, m.admit)
		if m.Err() == nil {
			t.Error("the session is still open")
		}
	})
}

// FuzzConnect gives a client arbitrary answers. Each request must complete, with a result of the contract.
func FuzzConnect(f *testing.F) {
	conn := new(script)
	writeWelcome(conn, Disk{4096, 512, 512})
	wire := nbd.NewTransmission(conn, 3)
	wire.AddReply(Window-1, 0, make([]byte, 512))
	wire.AddReply(Window-2, errnoMedium, nil)
	wire.AddReply(Window, 0, nil)
	wire.Send()
	f.Add(conn.out.Bytes())
	f.Add([]byte(magic + "\x00\x02\x00\x03\x01no"))
	f.Fuzz(func(t *testing.T, data []byte) {
		answers := bytes.NewReader(data)
		if _, err := readAnswer(answers); err != nil {
			return
		}
		in := make(inbox, 3)
		near, far := net.Pipe()
		go func() {
			defer far.Close()
			readHello(far)
			far.Write(data[:len(data)-answers.Len()])
			far.Read(make([]byte, 1)) // the requests now count as sent
			go io.Copy(io.Discard, far)
			io.Copy(far, answers)
		}()
		s := connect(t, near)
		s.Submit([]*Request{in.request(Read, 0, 512), in.request(Write, 0, 512), in.request(Discard, 0, 512)})
		for range cap(in) {
			if r := <-in; r.Command != Read && errors.Is(r.Err, ErrMedium) {
				t.Errorf("%v: %v", r, r.Err)
			}
		}
	})
}
