package inventory

import (
	"testing"
	"testing/fstest"
)

func TestReadFiles(t *testing.T) {
	for value, want := range map[string]string{
		"\x06\x00\x00\x00\x01": "enabled", "\x06\x00\x00\x00\x00": "disabled", "": "unsupported",
	} {
		m := readFiles(fstest.MapFS{
			secureBootVariable:   {Data: []byte(value)},
			"proc/meminfo":       {Data: []byte("MemTotal:   8 kB\nMemFree:  1 kB\nMemAvailable:  2 kB\n")},
			"proc/cpuinfo":       {Data: []byte("model\t: 85\nmodel name\t: Xeon\n")},
			"usr/lib/os-release": {Data: []byte(`PRETTY_NAME="Debian 13"`)},
		})
		if m.SecureBoot != want || m.Memory != 8192 || m.MemoryAvailable != 2048 ||
			m.CPUModel != "Xeon" || m.System != "Debian 13" {
			t.Errorf("with Secure Boot %s: %+v", want, m)
		}
	}
}

func FuzzMemoryField(f *testing.F) {
	f.Add("MemTotal: 99999999999999999999 kB")
	f.Fuzz(func(t *testing.T, text string) {
		if n := memoryField(text, "MemTotal"); n < 0 {
			t.Errorf("%d bytes", n)
		}
	})
}
