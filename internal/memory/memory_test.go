package memory

import (
	"testing"
	"testing/fstest"
)

func machineWith(groups string) fstest.MapFS {
	return fstest.MapFS{
		"proc/self/cgroup":                           {Data: []byte(groups)},
		"sys/fs/cgroup/slice/memory.max":             {Data: []byte("3000\n")},
		"sys/fs/cgroup/slice/free/memory.max":        {Data: []byte("max\n")},
		"sys/fs/cgroup/slice/a:b/memory.max":         {Data: []byte("2000\n")},
		"sys/fs/cgroup/slice/throttled/memory.high":  {Data: []byte("1000\n")},
		"sys/fs/cgroup/memory/memory.limit_in_bytes": {Data: []byte("4000\n")},
	}
}

func TestCgroupLimit(t *testing.T) {
	for groups, want := range map[string]uint64{
		"":                            unlimited,
		"1:cpu:/slice\n0::/\n":        unlimited,
		"0::/slice/free\n":            3000,
		"0::/slice/a:b\n":             2000,
		"0::/slice/throttled\n":       1000,
		"4:memory:/container\n0::/\n": 4000, // the container's own cgroup is the root of its mount
	} {
		if got := cgroupLimit(machineWith(groups)); got != want {
			t.Errorf("%q: a limit of %d, want %d", groups, got, want)
		}
	}
}

func TestTotal(t *testing.T) {
	if got := Total(); got < 64<<20 || got > 1<<50 {
		t.Errorf("this machine has %d bytes of memory", got)
	}
}

func FuzzCgroupLimit(f *testing.F) {
	f.Add("0::/../slice\n4:cpu,memory:\n:")
	f.Fuzz(func(t *testing.T, groups string) {
		if got := cgroupLimit(machineWith(groups)); got < 1000 {
			t.Errorf("a limit of %d, which no file contains", got)
		}
	})
}
