package api

import "testing"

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
