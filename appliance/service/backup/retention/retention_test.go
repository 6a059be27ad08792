package retention

import (
	"strings"
	"testing"
	"time"
	_ "time/tzdata"
)

func TestParse(t *testing.T) {
	for text, want := range map[string]string{
		"24 hourly, 7 daily, 4 weekly": "24 hourly, 7 daily, 4 weekly",
		"keep-yearly=1,keep-last=3":    "3 last, 1 yearly",
		" 12 Months\u00a0last 2\r\n":   "within 12mo, 2 last, 12 monthly",
		"keep-within=30d":              "within 30d",
		"within 14 days, 6 monthly":    "within 2w, 6 monthly",
		"36h":                          "within 36h",
		"48 hours, 7 days":             "within 1w, 48 hourly, 7 daily",
		"within 1d12h":                 "within 36h",
		"within 1d 12h, 3 weekly":      "within 36h, 3 weekly",
		"1y 6mo 2w":                    "within 566d",
		"12h, 2d":                      "within 2d",
		"within 1d 12 hours":           "within 1d, 12 hourly",
		"1.5d":                         "within 36h",
		"within 36 hrs":                "within 36h",
		"keep-within=720h0m0s":         "within 30d",
		"within 120min":                "within 2h",
		"within 2y, 12h":               "within 733d",
		"10000y 1h":                    "within 10000y",
		"within 10000w":                "within 10000w",
		"5":                            "5 last",
		"":                             "all",
	} {
		if p, err := Parse(text); err != nil || p.String() != want {
			t.Errorf("%q: %v, %v; want %s", text, p, err, want)
		}
	}
	for text, want := range map[string]string{
		"0":                      "not a count",
		"-1 daily":               "not a count",
		"10001 daily":            "not a count",
		"7 dayly":                "not a valid period",
		"daily":                  "lacks a count",
		"7 daily, 3 daily":       "twice",
		"within":                 "lacks an age",
		"within 30":              "lacks an age",
		"within 0d":              "not an age",
		"within -1 d":            "not an age",
		"within 1,5d":            "not an age",
		"within 90min":           "whole hours",
		"within 0y":              "not a count",
		"within 120m":            "months (mo)",
		"within 60 m":            "months (mo)",
		"within 60m7d":           "months (mo)",
		"within 1d 6m":           "months (mo)",
		"within 6m":              "months (mo)",
		strings.Repeat("1", 201): "not exceed 200",
	} {
		if _, err := Parse(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %q", text, err, want)
		}
	}
}

func TestKeep(t *testing.T) {
	berlin, err := time.LoadLocation("Europe/Berlin")
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		name   string
		policy Policy
		copies string // in UTC; + stays, - goes
	}{
		{"no rule", Policy{}, "+2026-01-01T00 +2026-01-01T00"},
		{"last", Policy{Last: 2}, "-2026-01-01T00 +2026-01-01T00 +2026-01-01T00"},
		{"local midnight", Policy{Daily: 2}, "-2026-01-01T21 +2026-01-01T22 -2026-01-01T23 +2026-01-02T00"},
		{"repeated hour", Policy{Hourly: 2}, "-2026-10-24T23 +2026-10-25T00 +2026-10-25T01"},
		{"week across New Year", Policy{Weekly: 3}, "+2026-12-27T12 -2026-12-31T12 +2027-01-03T12 +2027-01-04T12"},
		{"overlap", Policy{Monthly: 2, Yearly: 2}, "-2024-03-01T12 +2025-03-01T12 -2026-01-01T12 +2026-02-01T12 +2026-03-01T12"},
		{"jump ahead", Policy{Daily: 3}, "+2026-01-01T12 +2026-01-02T12 +2036-01-01T12"},
		{"jump ahead and back", Policy{Daily: 2}, "-2036-01-01T12 +2026-01-01T12 +2026-01-02T12"},
	} {
		fields := strings.Fields(c.copies)
		made := make([]time.Time, len(fields))
		for i, f := range fields {
			if made[i], err = time.Parse("2006-01-02T15", f[1:]); err != nil {
				t.Fatal(err)
			}
		}
		for i, kept := range c.policy.Keep(made, berlin) {
			if kept != (fields[i][0] == '+') {
				t.Errorf("%s: %s: kept is %v", c.name, fields[i], kept)
			}
		}
	}
}

func FuzzParse(f *testing.F) {
	for _, seed := range []string{"24 hourly, 7 daily, 4 weeks", "keep-last=3", "7", "all", "daily,", "within 3d", "1y 1.5d12h"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		p, err := Parse(text)
		if err != nil {
			return
		}
		if stored, err := ParseAsCounts(p.String()); err != nil || stored != p {
			t.Fatalf("%q is %v, which is stored as %v, %v", text, p, stored, err)
		}
		if again, err := Parse(p.String()); err != nil || again != p {
			t.Fatalf("%q is %v, which is read as %v, %v", text, p, again, err)
		}
	})
}
