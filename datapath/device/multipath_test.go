package device

import (
	"encoding/binary"
	"errors"
	"strings"
	"testing"
	"time"
)

func TestSameLUN(t *testing.T) {
	const naa = "600140512345678901234567890abcde"
	for _, c := range []struct {
		a, b string
		same bool
	}{
		{"naa." + naa, "mpath-3" + naa, true},
		{"mpath-3" + naa, "naa." + naa, true},
		{"naa." + naa + "-part2", "mpath-3" + naa + "-part2", true},
		{"naa." + naa + "-part2", "mpath-3" + naa + "-part1", false},
		{"naa." + naa + "-part2", "mpath-3" + naa, false},
		{"eui.0123456789abcdef", "mpath-20123456789abcdef", true},
		{"eui.0123456789abcdef", "mpath-eui.0123456789abcdef", true}, // NVMe
		{"naa." + naa, "mpath-2" + naa, false},
		{"naa." + naa, "3" + naa, false},
		{"naa." + naa + "-part2", "part2-mpath-3" + naa, true},
		{"t10.IET_00010001", "mpath-1IET_00010001", true},
		{"", "mpath-", true},
		{"name.sda", "name.sdb", false},
	} {
		if SameLUN(c.a, c.b) != c.same || SameLUN(c.b, c.a) != c.same {
			t.Errorf("%s and %s: not %t", c.a, c.b, c.same)
		}
	}
}

// TestQueuesForEver checks the parsing of the features in a multipath table.
func TestMultipathBelowAPartitionOrLogicalVolume(t *testing.T) {
	root := sysTree(t, map[string]string{
		"sda/dev": "8:0", "map/dm/uuid": "mpath-3600", "map/slaves/sda": "→sda",
		"part/dm/uuid": "part1-mpath-3600", "part/slaves/map": "→map", "lv/dm/uuid": "LVM-1", "lv/slaves/part": "→part",
		"plain/dm/uuid": "LVM-2", "plain/slaves/sda": "→sda",
	})
	for name, want := range map[string]bool{"sda": false, "plain": false, "map": true, "part": true, "lv": true} {
		if got := usesMultipathAt(root + "/" + name); got != want {
			t.Errorf("%s: %v", name, got)
		}
	}
}

func TestQueuesForEver(t *testing.T) {
	tables := map[string]string{
		"253:0": "1 queue_if_no_path 1 alua 1 1 service-time 0 1 1 8:16 1",
		"253:1": "2 queue_mode bio 0 1 1 service-time 0 1 1 8:16 1",
		"253:2": "0 1 queue_if_no_path 1 1",
		"253:3": "9999 retain_attached_hw_handler",
		"253:4": "", "253:5": "-1 queue_if_no_path",
	}
	old := mapTable
	defer func() { mapTable = old }()
	mapTable = func(number string) (string, error) {
		table, ok := tables[number]
		if !ok {
			return "", errors.New("no such map")
		}
		return table, nil
	}
	root := sysTree(t, map[string]string{"dm/dm/uuid": "mpath-3600", "dm/dev": "253:0", "lv/dm/uuid": "LVM-1", "lv/dev": "253:0",
		"gone/dm/uuid": "mpath-3600", "gone/dev": "253:9", "sda/holders/dm-0": "→dm", "sdb/holders/lv": "→lv",
		"dm/slaves/sda": "→sda", "sda/device/timeout": "30"})
	if queues, err := queuesForEverAt(root + "/dm"); !queues || err != nil {
		t.Error(queues, err)
	}
	defer func(was string) { multipathParameters = was }(multipathParameters)
	for timer, want := range map[string]time.Duration{"": Endless, "0": Endless, "150": (150 + 6*30) * time.Second} {
		multipathParameters = sysTree(t, map[string]string{"queue_if_no_path_timeout_secs": timer})
		if late := lateWritesAt(root + "/dm"); late.Limit != want || !strings.Contains(late.Advice, "no_path_retry fail") {
			t.Errorf("the kernel's timer is %q: %+v", timer, late)
		}
	}
	if queues, err := queuesForEverAt(root + "/lv"); queues || err != nil {
		t.Error(queues, err)
	}
	if _, err := queuesForEverAt(root + "/gone"); err == nil {
		t.Error("a map that does not answer counts as fine")
	}
	for number, table := range tables {
		if hasFeature(table, "queue_if_no_path") != (number == "253:0") {
			t.Errorf("%q", table)
		}
	}
	if above := mapAboveAt(root + "/sda"); above != "/dev/dm-0" && above != "/dev/dm" {
		t.Errorf("%q is above a path", above)
	}
	if above := mapAboveAt(root + "/sdb"); above != "" {
		t.Errorf("%q is above a disk of LVM", above)
	}
}

// A survivor's map may have stopped queueing while that of the lost node has not.
func TestQueueTimerCountsForAMapThatDoesNotQueueNow(t *testing.T) {
	table, parameters := mapTable, multipathParameters
	defer func() { mapTable, multipathParameters = table, parameters }()
	mapTable = func(string) (string, error) { return "0 1 alua 1 1 service-time 0 1 1 8:16 1", nil }
	root := sysTree(t, map[string]string{
		"dm/dm/uuid": "mpath-3600", "dm/dev": "253:0", "dm/slaves/sda": "→sda", "sda/device/timeout": "30",
	})
	for _, c := range []struct {
		device, timer string
		seconds       time.Duration
	}{{"dm", "150", 150 + 6*30}, {"dm", "0", 6 * 30}, {"sda", "150", 6 * 30}} {
		multipathParameters = sysTree(t, map[string]string{"queue_if_no_path_timeout_secs": c.timer})
		if late := lateWritesAt(root + "/" + c.device); late.Limit != c.seconds*time.Second {
			t.Errorf("%s with the timer %s: %+v", c.device, c.timer, late)
		}
	}
}

func FuzzFirstTarget(f *testing.F) {
	answer := make([]byte, dmHeader+dmSpec, dmHeader+dmSpec+32)
	binary.NativeEndian.PutUint32(answer[16:], dmHeader)
	answer = append(answer, "1 queue_if_no_path 0\x00"...)
	f.Add(answer)
	f.Add(answer[:dmHeader+3])
	f.Fuzz(func(t *testing.T, b []byte) {
		if table := firstTarget(b); string(b) == string(answer) && !hasFeature(table, "queue_if_no_path") {
			t.Errorf("%q", table)
		}
	})
}
