package statusline

import (
	"slices"
	"testing"
)

func TestAlarmsSurviveTheText(t *testing.T) {
	for _, c := range []struct {
		facts, alarms []string
		text          string
		read          []string
	}{
		{[]string{"Serving", "", "paused: V"}, []string{"", ""}, "Serving; paused: V", nil},
		{[]string{"Serving"}, []string{"a", "b: c"}, "Serving; ALARM: a; ALARM: b: c", []string{"a", "b: c"}},
		{[]string{"no ALARM: here"}, []string{"a; advice"}, "no ALARM: here; ALARM: a; advice", []string{"a"}},
	} {
		if text := Format(c.facts, c.alarms); text != c.text || !slices.Equal(Alarms(text), c.read) {
			t.Errorf("%q with alarms %q, want %q with %q", text, Alarms(text), c.text, c.read)
		}
	}
}
