package schedule

import (
	"encoding/binary"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// zoneFile returns a TZif file of a zone that is always so many hours ahead of UTC.
func zoneFile(hours uint32) string {
	data := append([]byte("TZif"), make([]byte, 16)...)
	for _, n := range []uint32{0, 0, 0, 0, 1, 4, hours * 3600} {
		data = binary.BigEndian.AppendUint32(data, n)
	}
	return string(data) + "\x00\x00ABC\x00"
}

func TestLocalZone(t *testing.T) {
	const unset, tokyo = "unset", "Asia/Tokyo"
	for _, c := range []struct{ name, tz, localtime, timezone, want string }{ // want is empty if there is no name
		{"TZ", tokyo, zoneFile(0), "", tokyo},
		{"TZ with a colon", ":" + tokyo, zoneFile(0), "", tokyo},
		{"TZ with a path", ":ETC/zoneinfo/Asia/Tokyo", zoneFile(0), "", tokyo},
		{"TZ names localtime", ":ETC/localtime", "->zoneinfo/Asia/Tokyo", "", tokyo},
		{"TZ names no file", ":ETC/none", zoneFile(0), "", ""},
		{"TZ has rules", "JST-9", zoneFile(0), "", ""},
		{"TZ is empty", "", zoneFile(9), tokyo, "UTC"},
		{"link", unset, "->zoneinfo/Asia/Tokyo", "Europe/Berlin", tokyo},
		{"link to a link", unset, "->indirect", "", tokyo},
		{"link to posix", unset, "->zoneinfo/posix/Asia/Tokyo", "", tokyo},
		{"link to a replaced file", unset, "->zoneinfo/Etc/UTC", "Etc/UTC", ""},
		{"copy", unset, zoneFile(9), tokyo + "\n", tokyo},
		{"copy with an outdated name", unset, zoneFile(9), "Etc/UTC\n", ""},
		{"copy without a name", unset, zoneFile(9), "", ""},
		{"copy of UTC", unset, zoneFile(0), "", "UTC"},
		{"damaged", unset, "TZif", tokyo, ""},
		{"no zone", unset, "", "", "UTC"},
	} {
		etc := t.TempDir()
		put := func(name, content string) {
			at := filepath.Join(etc, name)
			must(0, os.MkdirAll(filepath.Dir(at), 0o700))
			if target, isLink := strings.CutPrefix(content, "->"); isLink {
				must(0, os.Symlink(target, at))
			} else if content != "" {
				must(0, os.WriteFile(at, []byte(content), 0o600))
			}
		}
		for _, name := range []string{tokyo, "posix/" + tokyo, "Etc/UTC"} {
			put("zoneinfo/"+name, zoneFile(9))
		}
		put("indirect", "->zoneinfo/"+tokyo)
		put("localtime", c.localtime)
		put("timezone", c.timezone)
		env := func(string) (string, bool) { return strings.Replace(c.tz, "ETC", etc, 1), c.tz != unset }
		if got, ok := localZone(etc, env); ok != (c.want != "") || ok && got != c.want {
			t.Errorf("%s: %q, %v; want %q", c.name, got, ok, c.want)
		}
	}
}
