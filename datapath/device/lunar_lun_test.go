package device

import "testing"

func TestLunarLUN(t *testing.T) {
	const guest = "naa.6024c55000000000000000000000000a"
	root := sysTree(t, map[string]string{
		"sda/device/vendor": "DGC     \n", "sda/device/wwid": "naa.60060160\n", "san/slaves/sda": "→sda",
		"sdb/device/vendor": "LUNAR   \n", "sdb/device/wwid": guest + "\n", "sdb/sdb1/partition": "1\n",
		"map/slaves/sdb": "→sdb", "lv/slaves/map": "→map",
	})
	for name, want := range map[string]string{
		"sda": "", "san": "", "missing": "", "sdb": guest, "sdb/sdb1": guest, "map": guest, "lv": guest,
	} {
		if got := lunarLUNAt(root + "/" + name); got != want {
			t.Errorf("%s lies on %q, want %q", name, got, want)
		}
	}
}
