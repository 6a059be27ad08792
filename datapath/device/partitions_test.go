package device

import (
	"slices"
	"testing"
)

func TestSysFoldersIncludePartitions(t *testing.T) {
	root := sysTree(t, map[string]string{
		"sdb/sdb1/partition": "1\n", "sdb/queue/scheduler": "none\n", "nvme0n1/nvme0n1p2/partition": "2\n", "8:16": "→sdb",
	})
	for name, want := range map[string][]string{
		"8:16":    {root + "/sdb", root + "/sdb/sdb1"},
		"nvme0n1": {root + "/nvme0n1", root + "/nvme0n1/nvme0n1p2"},
	} {
		if got := (&Device{sys: root + "/" + name}).sysFolders(); !slices.Equal(got, want) {
			t.Errorf("%s has the folders %v, want %v", name, got, want)
		}
	}
}
