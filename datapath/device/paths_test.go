package device

import (
	"errors"
	"testing"
)

// TestCountPaths covers the states of sysfs. The suite san counts the paths of real maps and namespaces.
func TestCountPaths(t *testing.T) {
	const head = "2 0 0 0 1 1 A 0 2 0 "
	statuses := map[string]string{
		"253:0": head + "8:0 A 0 8:16 A 3 ", "253:1": head + "8:0 A 0 8:16 F 1 ",
		"253:2": head + "8:0 A 0 8:32 A 0 ", "253:3": head + "8:0 A 0 8:48 A 0 ", "253:5": "2 0 0 0 0 0 ",
	}
	defer func(was func(string) (string, error)) { mapStatus = was }(mapStatus)
	mapStatus = func(number string) (string, error) {
		if status, ok := statuses[number]; ok {
			return status, nil
		}
		return "", errors.New("no access")
	}
	files := map[string]string{
		"sda/dev": "8:0", "sda/device/state": "running", "sdb/dev": "8:16", "sdb/device/state": "running",
		"sdc/dev": "8:32", "sdc/device/state": "transport-offline", "sda/sda1/partition": "1", "loop0/dev": "7:0",
		"part/dm/uuid": "part1-mpath-3600", "part/slaves/failed": "→failed",
		"nvme0n1/device": "→subsystem", "nvme0n2/device": "→subsystem",
		"nvme1n1/dev": "259:0", "nvme1n1/device/state": "live",
		"subsystem/nvme0/state": "live", "subsystem/nvme0/nvme0c0n1/ana_state": "optimized",
		"subsystem/nvme1/state": "live", "subsystem/nvme1/nvme0c1n1/ana_state": "inaccessible",
		"subsystem/nvme2/state": "connecting", "subsystem/nvme2/nvme0c2n1/ana_state": "optimized",
		"subsystem/nvme0/nvme0c0n2/ana_state": "persistent-loss", "subsystem/nvme0/nvme0c0n12/ana_state": "optimized",
	}
	for name, m := range map[string][]string{
		"whole": {"253:0", "sda", "sdb"}, "failed": {"253:1", "sda", "sdb"}, "offline": {"253:2", "sda", "sdc"},
		"deleted": {"253:3", "sda"}, "unasked": {"253:4", "sda", "sdc"}, "empty": {"253:5"},
	} {
		files[name+"/dm/uuid"], files[name+"/dev"] = "mpath-3600", m[0]
		for _, path := range m[1:] {
			files[name+"/slaves/"+path] = "→" + path
		}
	}
	root := sysTree(t, files)
	for name, want := range map[string]PathCount{
		"whole": {2, 2, true}, "failed": {1, 2, true}, "offline": {1, 2, true}, "deleted": {1, 2, true},
		"unasked": {1, 2, true}, "empty": {0, 0, true}, "part": {1, 2, true},
		"sda": {1, 1, false}, "sda/sda1": {1, 1, false}, "loop0": {1, 1, false}, "sdc": {0, 1, false},
		"gone": {0, 1, false}, "nvme0n1": {2, 3, false}, "nvme0n2": {0, 1, false}, "nvme1n1": {1, 1, false},
	} {
		if got := countPathsAt(root + "/" + name); got != want {
			t.Errorf("%s: got %+v, want %+v", name, got, want)
		}
	}
}

func FuzzMapStatus(f *testing.F) {
	f.Add("2 0 0 0 2 1 A 0 1 2 8:16 A 0 0 1 E 0 1 2 8:32 F 1 0 1 ")
	f.Fuzz(func(t *testing.T, status string) {
		if active, total := parseMapStatus(status); len(active) > total {
			t.Errorf("%v are active of %d", active, total)
		}
	})
}
