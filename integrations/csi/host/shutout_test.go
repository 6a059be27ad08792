package host

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"testing"
)

// hangUp makes a scripted portal close the connection without an answer.
const hangUp uint16 = 0xffff

// scriptedPortal answers each login with the next status, and then with the last.
func scriptedPortal(t *testing.T, script []uint16) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	go func() {
		for i := 0; ; i = min(i+1, len(script)-1) {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			var h pduHeader
			io.ReadFull(conn, h[:])
			io.CopyN(io.Discard, conn, int64(binary.BigEndian.Uint32(h[4:])+3)&^3)
			if script[i] != hangUp {
				h = pduHeader{0x23, 36: byte(script[i] >> 8), 37: byte(script[i])}
				conn.Write(h[:])
			}
			conn.Close()
		}
	}()
	return listener.Addr().String()
}

func TestOnlyALastingRefusalIsProof(t *testing.T) {
	type script = []uint16
	const forbidden, removed, unknown = 0x0202, 0x0204, 0x0203
	const admitted, wrongSecret, unavailable, outOfResources = 0, 0x0201, 0x0301, 0x0302
	down := &iscsiSession{initiator: "iqn.own"}
	up, newer := &iscsiSession{initiator: "iqn.own", loggedIn: true}, &iscsiSession{initiator: "iqn.new"}
	for name, c := range map[string]struct {
		first, second script
		session       *iscsiSession // at the first portal
		proof         bool
	}{
		"attached elsewhere":          {script{forbidden}, script{forbidden}, down, true},
		"detached, and a node down":   {script{removed}, script{hangUp}, down, true},
		"all refuse, with no session": {script{forbidden}, script{removed}, nil, true},
		"all restart":                 {script{hangUp}, script{hangUp}, down, false},
		"all lack their targets":      {script{unknown}, script{unknown}, down, false},
		"another secret":              {script{wrongSecret}, script{wrongSecret}, down, false},
		"too many connections":        {script{outOfResources}, script{unavailable}, down, false},
		"a node leaves its cluster":   {script{forbidden, unknown}, script{hangUp}, down, false},
		"a node has missed the name":  {script{hangUp}, script{forbidden}, down, false},
		"another node admits":         {script{forbidden}, script{admitted}, down, false},
		"a path is back":              {script{forbidden}, script{hangUp}, up, false},
		"staged again meanwhile":      {script{forbidden}, script{forbidden}, newer, false},
	} {
		l := LUN{Initiator: "iqn.own", Target: "iqn.t"}
		l.Portals = []string{scriptedPortal(t, c.first), scriptedPortal(t, c.second)}
		var sessions []iscsiSession
		if c.session != nil {
			sessions = append(sessions, *c.session)
			sessions[0].portal = l.Portals[0]
		}
		err := l.awaitProof(t.Context(), 0, func() []iscsiSession { return sessions })
		if c.proof && err != nil || !c.proof && !errors.Is(err, ErrNotReady) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func FuzzPortalAnswers(f *testing.F) {
	const text = "TargetName=iqn.t\x00TargetAddress=[::1]:3260,1\x00\x00\x00\x00"
	login, answer := pduHeader{0x23}, pduHeader{0x24, finalText, 7: byte(len(text) &^ 3)}
	f.Add([]byte(string(login[:]) + string(answer[:]) + text))
	f.Fuzz(func(t *testing.T, data []byte) {
		portals, _ := new(LUN).sendTargets(struct {
			io.Reader
			io.Writer
		}{bytes.NewReader(data), io.Discard})
		for _, portal := range portals {
			if !bytes.Contains(data, []byte("TargetAddress="+portal)) {
				t.Errorf("invented %q", portal)
			}
		}
	})
}
