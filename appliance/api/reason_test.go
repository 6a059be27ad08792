package api

import (
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"reflect"
	"testing"
)

func TestReasonText(t *testing.T) {
	for _, c := range []struct {
		text           string
		causes, alarms []string
		parsedAlarms   []string
	}{
		{"", nil, nil, nil},
		{"Backup,Fenced", []string{"Backup", "Fenced"}, nil, nil},
		{"Backup; a; b; c", []string{"Backup"}, []string{"a; b", "c"}, []string{"a; b; c"}},
		{"a; b", nil, []string{"a", "b"}, []string{"a; b"}},
		{"Backup is gone; Fenced", nil, []string{"Backup is gone; Fenced"}, []string{"Backup is gone; Fenced"}},
	} {
		r := StateReason{Causes: CausesNamed(c.causes...), Alarms: c.alarms}
		if got := r.ReasonText(); got != c.text {
			t.Errorf("%+v is %q, want %q", r, got, c.text)
		}
		want := StateReason{Causes: r.Causes, Alarms: c.parsedAlarms}
		if got := ParseReason(c.text); !reflect.DeepEqual(got, want) {
			t.Errorf("%q is %+v, want %+v", c.text, got, want)
		}
		if r.HasCause(CauseBackup) != (c.causes != nil) || r.HasCause(CauseMaintenance) {
			t.Errorf("HasCause is wrong about %q", c.text)
		}
	}
	if got := ExplainReason("Unheard,Fenced; Backup"); len(got) != 1 || got[0].Name != CauseFenced {
		t.Errorf("beside an unknown name: %+v", got)
	}
}

// volumeNodeClient returns a client of a node that has one volume with these fields in JSON.
func volumeNodeClient(t *testing.T, fields string) *Client {
	socket := filepath.Join(t.TempDir(), "s")
	listener, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		format := `{%s, "nodes": [{%[1]s}]}`
		if r.Method == http.MethodGet && r.URL.Path == "/v1/volumes" {
			format = `[{%s}]`
		}
		fmt.Fprintf(w, format, fields)
	})}
	go server.Serve(listener)
	client := NewClient(socket)
	t.Cleanup(func() { client.Close(); server.Close() })
	return client
}

func TestClientHasReasonValues(t *testing.T) {
	for fields, want := range map[string]StateReason{
		`"reason": "Backup; a; b"`: {Causes: CausesNamed("Backup"), Alarms: []string{"a; b"}},
		`"reason": "Later; a; b", "causes": [{"Name": "Later", "What": "w"}], "alarms": ["a", "b"]`: {
			Causes: []Cause{{Name: "Later", What: "w"}}, Alarms: []string{"a", "b"},
		},
		`"reason": "Backup", "alarms": ["Backup"]`: {Alarms: []string{"Backup"}},
	} {
		client := volumeNodeClient(t, fields)
		all, err := client.Volumes(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		detail, err := client.Volume(t.Context(), "V")
		if err != nil {
			t.Fatal(err)
		}
		added, _ := client.AddVolume(t.Context(), AddVolume{})
		online, _ := client.OnlineVolume(t.Context(), "V")
		for call, got := range map[string]StateReason{
			"Volumes": all[0].StateReason, "Volume": detail.StateReason, "its node": detail.Nodes[0].StateReason,
			"AddVolume": added.StateReason, "OnlineVolume": online.StateReason,
		} {
			if !reflect.DeepEqual(got, want) {
				t.Errorf("%s with %s: %+v, want %+v", call, fields, got, want)
			}
		}
	}
}
