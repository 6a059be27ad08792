package api

import (
	"encoding/json"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"testing"
)

func TestMirrorText(t *testing.T) {
	for want, second := range map[string][]MirrorCopy{
		"no second copy":                   nil,
		"n2 failed (no such disk)":         {{State: CopyFailed, Reason: "no such disk"}},
		"n2 resyncing, 0%":                 {{State: CopyResyncing, Remaining: 1}},
		"n2 resyncing, 99%, 1 s left":      {{State: CopyResyncing, Percent: 99, Remaining: 1, Rate: 10}},
		"n2 resyncing, 62%, 3 min left":    {{State: CopyResyncing, Percent: 62, Remaining: 1210, Rate: 10}},
		"n2 resyncing, 1%, 2 h 1 min left": {{State: CopyResyncing, Percent: 1, Remaining: 7260, Rate: 1}},
	} {
		m := Mirror{Copies: append([]MirrorCopy{{MirrorDisk: MirrorDisk{Node: "n1"}, State: CopyCurrent}}, second...)}
		if len(second) > 0 {
			m.Copies[1].Node = "n2"
		}
		if got := m.Text(); got != "n1 current; "+want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestMirrorIsNotSentToAnOlderNode(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "s")
	listener, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	node := &httptest.Server{Listener: listener, Config: &http.Server{Handler: http.HandlerFunc(
		func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path != "/v1/version" {
				t.Errorf("the node has received %s %s", r.Method, r.URL.Path)
			}
			_ = json.NewEncoder(w).Encode(Version{Node: "n1", Features: ImpliedFeatures()})
		})}}
	node.Start()
	defer node.Close()
	c := NewClient(socket)
	defer c.Close()
	_, err = c.AddVolume(t.Context(), AddVolume{Mirror: []MirrorDisk{{"n1", "/dev/a"}, {"n2", "/dev/a"}}})
	if CodeOf(err) != Refused {
		t.Errorf("AddVolume: %v", err)
	}
	if _, err := c.VerifyMirror(t.Context(), "V"); CodeOf(err) != Refused {
		t.Errorf("VerifyMirror: %v", err)
	}
}
