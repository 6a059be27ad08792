package api

import (
	"strings"
	"testing"
)

func TestParseSize(t *testing.T) {
	good := map[string]int64{
		"0": 0, "512": 512, "512B": 512, "1KiB": 1 << 10, "10GiB": 10 << 30, "2TiB": 2 << 40, "7EiB": 7 << 60,
		"10G": 10 << 30, "10g": 10 << 30, "10Gi": 10 << 30, "10gib": 10 << 30, "10 GiB": 10 << 30, " 10G\n": 10 << 30,
		"1.5T": 3 << 39, "0.5k": 512, "1T": 1 << 40, "100M": 100 << 20, "7b": 7, "10.0GiB": 10 << 30, "9223372036854775807": 1<<63 - 1,
		"0.1GiB": 26215 * 4096, "1.1KiB": 1127, "10\u00a0G\u00a0": 10 << 30, ".5G": 1 << 29, "010": 10, "9 bytes": 9,
	}
	for text, want := range good {
		if got, err := ParseSize(text); err != nil || got != want {
			t.Errorf("%s: %d, %v", text, got, err)
		}
	}
	bad := map[string]string{
		"": "write it as", "GiB": "write it as", "-1": "write it as", "+5G": "write it as", "1GiBGiB": "unknown unit", "0x10": "write it as",
		"10GB":  `"10GB" can mean 10000000000 bytes or 10GiB; write 10GiB, or the number of bytes`,
		"1.5tb": "1500000000000 bytes or 1.5TiB",
		"8EiB":  "too large", "99999999999999999999": "too large", "0.5": "add a unit",
		"1,5G": "1.5TiB", "1,000": "write it as", "10e3": "write it as", "10 G B": "write it as",
	}
	for text, want := range bad {
		if n, err := ParseSize(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q gave %d, %v, want %q", text, n, err, want)
		}
	}
}

func TestFormatSize(t *testing.T) {
	tests := map[int64]string{
		0: "0B", 511: "511B", 1024: "1KiB", 10 << 30: "10GiB", 1536 << 20: "1536MiB",
		1<<30 + 1: "1.0GiB", 123456789: "117.7MiB", 9223372036854775807: "8.0EiB",
	}
	for n, want := range tests {
		if got := FormatSize(n); got != want {
			t.Errorf("%d: %s, want %s", n, got, want)
		}
	}
}

func FuzzSize(f *testing.F) {
	f.Add("10GiB")
	f.Add("7EiB")
	f.Add("1B")
	f.Fuzz(func(t *testing.T, s string) {
		n, err := ParseSize(s)
		if err != nil {
			return
		}
		if n < 0 {
			t.Fatalf("%q: %d", s, n)
		}
		text := FormatSize(n)
		if again, err := ParseSize(text); !strings.Contains(text, ".") && (err != nil || again != n) {
			t.Fatalf("%q: %d prints as %s, which is %d, %v", s, n, text, again, err)
		}
	})
}
