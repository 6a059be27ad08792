package archive

import "testing"

func TestPointMatcher(t *testing.T) {
	for given, want := range map[string]bool{
		"": true, "20260131-20": true, "2026-01": true, "2026-01-31": true, "2026-01-31T20:0": true,
		"2026-01-31T2005Z": true, "2026-01-31 20:05 UTC": true, "2026-01-31T20:05:07.9Z": true,
		"2026-01-31T12:05:07-08:00": true, "2026-02-01 +09:00": true,
		"2026-01-31 +09:00": false, "2026-02-01": false, "2026-01-31T20:05:06": false, "2026-01-31 2:00": false,
	} {
		if got := PointMatcher(given)("20260131-200507-ab12"); got != want {
			t.Errorf("%q: %t", given, got)
		}
	}
}
