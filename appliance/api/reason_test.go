package api

import (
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
