package device

import (
	"os"
	"path/filepath"
	"testing"
)

// sysWith returns the sysfs folder of a disk named vdx, with attributes given as name and content.
func sysWith(t *testing.T, attributes ...string) string {
	t.Helper()
	sys := filepath.Join(t.TempDir(), "vdx")
	for i := 0; i < len(attributes); i += 2 {
		file := filepath.Join(sys, attributes[i])
		if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(file, []byte(attributes[i+1]), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return sys
}

func TestPlaceholderIsNoIdentity(t *testing.T) {
	const (
		none      = "name.vdx"
		zeroNAA   = "\x01\x03\x00\x08\x50\x00\x00\x00\x00\x00\x00\x00"
		vendorsID = "\x02\x01\x00\x04LNR1"
	)
	for _, c := range []struct {
		attributes []string
		want       string
		stored     string // the placeholder under which a volume on it may be stored
	}{
		{[]string{"serial", ""}, none, ""},
		{[]string{"serial", "   \x00\x00\n"}, none, ""},
		{[]string{"serial", "(null)\n"}, none, "serial.(null)"},
		{[]string{"serial", "0000-0000"}, none, "serial.0000-0000"},
		{[]string{"serial", "--"}, none, "serial.--"},
		{[]string{"device/serial", "To Be Filled By O.E.M."}, none, "serial.To_Be_Filled_By_O.E.M."},
		{[]string{"device/serial", "N/A"}, none, "serial.N/A"},
		{[]string{"wwid", "eui.ffffffffffffffff"}, none, "eui.ffffffffffffffff"},
		{[]string{"wwid", "nvme.1b36-20202020-51454d55-00000001"}, none, "nvme.1b36-20202020-51454d55-00000001"},
		{[]string{"uuid", "00000000-0000-0000"}, none, "uuid.00000000-0000-0000"},
		{[]string{"device/wwid", "t10.ATA  Disk  00000000"}, none, "t10.ATA_Disk_00000000"},
		{[]string{"dm/uuid", "mpath-35000000000000000"}, none, "naa.5000000000000000"},
		{[]string{"wwid", "eui.0000000000000000", "device/serial", "S4EV"}, "serial.S4EV", "eui.0000000000000000"},
		{[]string{"device/vpd_pg83", "\x00\x83\x00\x14" + zeroNAA + vendorsID}, "t10.LNR1", "naa.5000000000000000"},

		{[]string{"serial", "0001"}, "serial.0001", ""},
		{[]string{"serial", "ff"}, "serial.ff", ""},
		{[]string{"serial", "nullarbor"}, "serial.nullarbor", ""},
		{[]string{"device/wwid", "naa.5000000000000001"}, "naa.5000000000000001", ""},
		{[]string{"device/wwid", "t10.Array LUN 0"}, "t10.Array_LUN_0", ""},
		{[]string{"wwid", "nvme.1b36-6131-51454d55-00000001"}, "nvme.1b36-6131-51454d55-00000001", ""},
		{[]string{"dm/uuid", "LVM-x7"}, "LVM-x7", ""},
	} {
		sys := sysWith(t, c.attributes...)
		if got, _ := identify(sys); got != c.want {
			t.Errorf("%q: the identity is %q, not %q", c.attributes, got, c.want)
		}
		if c.stored != "" && !hasPlaceholderAt(sys, c.stored) {
			t.Errorf("%q: a volume stored under %q is not found", c.attributes, c.stored)
		}
		if hasPlaceholderAt(sys, c.want) || hasPlaceholderAt(sys, "serial.none") {
			t.Errorf("%q: it has a placeholder that it does not report", c.attributes)
		}
	}
}

func TestPlaceholderOfAPartition(t *testing.T) {
	partition := filepath.Join(sysWith(t, "serial", "(null)", "vdx2/partition", "2\n"), "vdx2")
	if got, _ := identify(partition); got != "name.vdx-part2" {
		t.Errorf("the identity is %q", got)
	}
	if !hasPlaceholderAt(partition, "serial.(null)-part2") || hasPlaceholderAt(partition, "serial.(null)-part1") {
		t.Error("a volume stored under the disk's placeholder is not told by its partition")
	}
}
