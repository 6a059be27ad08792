package display

import (
	"strings"
	"testing"
	"unicode/utf8"
)

func TestFit(t *testing.T) {
	volumes := func() *textTable {
		return &textTable{columns: strings.Fields("NAME STATE REASON COORDINATOR FILESYSTEM DEVICE"), rows: [][]string{
			{"Volume1", "Direct", "-", "node1", "xfs", "/dev/disk/by-id/scsi-360014057f8a9b0c1d2e3f4"},
			{"Volume2", "Online", "-", "node2", "ext4", "/dev/sdb"},
		}}
	}
	full := totalWidth(volumes().widths())
	for width := full + 1; width > 30; width-- {
		tb := volumes()
		left := tb.fit(width)
		if got := totalWidth(tb.widths()); got > width {
			t.Fatalf("width %d: the table has %d", width, got)
		}
		if tb.columns[0] != "NAME" || tb.rows[0][0] != "Volume1" || tb.columns[1] != "STATE" {
			t.Fatalf("width %d: %q", width, tb.columns)
		}
		if width >= full && (len(left) > 0 || len(tb.columns) != 6) || width == 50 && strings.Join(left, " ") != "FILESYSTEM DEVICE" {
			t.Errorf("width %d: left out %q", width, left)
		}
	}
}

func TestShorten(t *testing.T) {
	tb := textTable{columns: []string{"TARGET"}, rows: [][]string{{"iqn.2026-01.example.com:some-äöü-vms"}, {"short"}}}
	tb.fit(20)
	got := tb.rows[0][0]
	if utf8.RuneCountInString(got) > 20 || !strings.HasPrefix(got, "iqn.2026") || !strings.HasSuffix(got, "vms") || tb.rows[1][0] != "short" {
		t.Errorf("%q", tb.rows)
	}
}

func TestNAAIsNotShortened(t *testing.T) {
	const naa = "6001405a1b2c3d4e5f60718293a4b5c6"
	luns := textTable{columns: []string{"IMAGE", "NAA"}, rows: [][]string{{"Volume1/folder/a-long-name.img", naa}}}
	if luns.fit(50); luns.rows[0][1] != naa || totalWidth(luns.widths()) > 50 {
		t.Error(luns.rows)
	}
}
