package san

import (
	"bytes"
	"errors"
	"io"
	"net"
	"slices"
	"testing"

	"lunar/appliance/api"
	"lunar/iscsi/pdu"
)

func response(op pdu.Opcode, flags byte, text string) []byte {
	var h pdu.Header
	h.Reset(op, flags)
	h.SetDataLen(len(text))
	return slices.Concat(h[:], []byte(text), make([]byte, pdu.Pad(len(text))))
}

// splitDiscovery has the responses of an array with one target for each port, whose list takes two PDUs.
var splitDiscovery = slices.Concat(
	response(pdu.OpLoginResponse, 0, "AuthMethod=CHAP\x00"),
	response(pdu.OpLoginResponse, 0, "CHAP_A=5\x00CHAP_I=1\x00CHAP_C=0bAAEC\x00"),
	response(pdu.OpLoginResponse, pdu.FlagFinal, ""),
	response(pdu.OpLoginResponse, pdu.FlagFinal, ""),
	response(pdu.OpTextResponse, pdu.FlagContinue, "TargetName=iqn.a\x00TargetAddress=192.0.2.1:3260,1\x00TargetNa"),
	response(pdu.OpTextResponse, pdu.FlagFinal, "me=iqn.b\x00TargetAddress=192.0.2.2,2\x00"),
)

func discoverFrom(responses []byte, mutualUser string) ([]endpoint, error) {
	p := &loginProbe{chap: api.SANCredentials{User: "u", Secret: "s", MutualUser: mutualUser}, conn: struct {
		io.Reader
		io.Writer
	}{bytes.NewReader(responses), io.Discard}}
	if err := p.authenticate(); err != nil {
		return nil, err
	}
	return p.sendTargets()
}

func TestTargetsOfAPortal(t *testing.T) {
	advertised, err := discoverFrom(splitDiscovery, "")
	must(t, err)
	for address, want := range map[string][]string{"192.0.2.2:3260": {"iqn.b"}, "192.0.2.9:3260": {"iqn.a", "iqn.b"}} {
		if got, _ := targetsAt(advertised, address); !slices.Equal(got, want) {
			t.Errorf("%s: %q", address, got)
		}
	}
}

func TestLoopbackIsNoPortal(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer listener.Close()
	if _, err := dial(t.Context(), listener.Addr().String(), remoteOnly); !errors.Is(err, errLocalAddress) {
		t.Fatal(err)
	}
}

func FuzzProbe(f *testing.F) {
	f.Add(splitDiscovery)
	f.Fuzz(func(t *testing.T, responses []byte) {
		discoverFrom(responses, "")
		if _, err := discoverFrom(responses, "array"); err == nil {
			t.Fatal("an array that has not read the challenge passes mutual CHAP")
		}
	})
}
