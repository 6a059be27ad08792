package values

import (
	"fmt"
	"strings"
	"testing"
	"time"
	_ "time/tzdata"
)

// expect checks spellings that are separated by "|".
func expect[T comparable](t *testing.T, parse func(string) (T, error), good map[T]string, bad string) {
	t.Helper()
	for want, texts := range good {
		for text := range strings.SplitSeq(texts, "|") {
			if got, err := parse(text); got != want || err != nil {
				t.Errorf("%q: %v, %v, want %v", text, got, err, want)
			}
		}
	}
	for text := range strings.SplitSeq(bad, "|") {
		if got, err := parse(text); err == nil {
			t.Errorf("%q is read as %v", text, got)
		}
	}
}

func location(t testing.TB, name string) *time.Location {
	t.Helper()
	zone, err := time.LoadLocation(name)
	if err != nil {
		t.Fatal(err)
	}
	return zone
}

func TestParseNumber(t *testing.T) {
	expect(t, ParseNumber, map[int64]string{
		10: "10|010|+0010|0_10|0xa|0o12| 10\r", 8: "08", 0: "0|000", -10: "-010", 2500: "2.5k|2_500",
	}, "|one|1,000|1.000|1 2|1e3|0.0001k|9223372036854775808|9223372036854776k")
}

func TestParseDuration(t *testing.T) {
	expect(t, ParseDuration, map[time.Duration]string{
		36 * time.Hour: "36h|36H|1.5d|+1.5d|1d12h|1 day, 12 hours|35h\u00a060min|036h0m0s\r", 2 * Week: "2w|14 Days",
		0: "0|0d", -time.Second: "-1s",
	}, "|10|d|1M|1y|1 month|1,5h|1h,5m|1h30|1:30|999999d|-1d")
}

func TestParseTime(t *testing.T) {
	berlin := location(t, "Europe/Berlin")
	expect(t, func(text string) (string, error) {
		p, err := ParseTime(text, berlin)
		return p.String(), err
	}, map[string]string{
		"2026-01-31 +01:00":         "2026-01-31|2026/1/31|2026-01-31 CET|2026-01-31+01",
		"2026-01-31T09:00Z":         "2026-01-31 9:00 UTC|2026-01-31t09:00z",
		"2026-01-31T09:00:01-08:00": "2026-01-31 09:00:01.5 -0800",
		"2026-10-25T02:30+02:00":    "2026-10-25 02:30 CEST",
		"2026-10-25T02:30+01:00":    "2026-10-25 02:30 CET",
	}, "|01/02/2026|2026-02-30|2026-01-31 25:00|2026-01-31 09:00 PST|2026-01-31 9:00 PM|2026-01-31-08:00")
}

func TestParsePast(t *testing.T) {
	now := time.Date(2026, 3, 1, 14, 0, 0, 0, location(t, "Asia/Tokyo"))
	expect(t, func(text string) (time.Duration, error) {
		at, err := ParsePast(text, now)
		return now.Sub(at), err
	}, map[time.Duration]string{
		0: "now", time.Hour: "1 hour ago|13:00|13:00:00.000000|04:00:00 UTC", 23 * time.Hour: "15:00|Yesterday 15:00",
	}, "|12|-2h|UTC|monday")
}

func FuzzNumber(f *testing.F) {
	f.Add("-010")
	f.Add("2.5k")
	f.Fuzz(func(t *testing.T, text string) {
		n, _ := ParseNumber(text)
		if again, err := ParseNumber(fmt.Sprintf("%08d", n)); again != n || err != nil {
			t.Errorf("%q: %d, then %d, %v", text, n, again, err)
		}
	})
}

func FuzzDuration(f *testing.F) {
	f.Add("1.d .5h")
	f.Fuzz(func(t *testing.T, text string) {
		d, _ := ParseDuration(text)
		if again, err := ParseDuration(d.String()); again != d || err != nil || d < 0 && !strings.Contains(text, "-") {
			t.Errorf("%q: %v, then %v, %v", text, d, again, err)
		}
	})
}

func FuzzTime(f *testing.F) {
	f.Add("2026-01-31 -08:00")
	f.Add("2026-01-31T09:00:01.5Z")
	f.Fuzz(func(t *testing.T, text string) {
		_, _ = ParsePast(text, time.Unix(0, 0))
		p, err := ParseTime(text, time.UTC)
		if err != nil {
			return
		}
		if again, err := ParseTime(p.String(), time.UTC); err != nil || !again.Contains(p.Start) {
			t.Errorf("%q: %v, then %v, %v", text, p, again, err)
		}
	})
}

func FuzzPrintedTime(f *testing.F) {
	f.Add(uint32(792891800)) // in London's repeated hour
	f.Fuzz(func(t *testing.T, seconds uint32) {
		for _, name := range []string{"UTC", "Europe/London", "America/Los_Angeles", "Asia/Kathmandu"} {
			at := time.Unix(1e9+int64(seconds), 0).In(location(t, name))
			for text, zone := range map[string]*time.Location{
				FormatTime(at): time.UTC, at.Format("2006-01-02 15:04 MST"): at.Location(),
			} {
				if p, err := ParseTime(text, zone); err != nil || !p.Contains(at) {
					t.Errorf("%s: %v, %v", text, p, err)
				}
			}
		}
	})
}
