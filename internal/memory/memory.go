// Package memory reports how much memory this process may use, for bounds that follow the size of the machine. It
// also has the budget that jobs and uploads share.
package memory

import (
	"io/fs"
	"math"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// Total returns the machine's memory in bytes, or the limit of the process's cgroup if that is lower. It returns 0 if
// the machine's memory is unknown. Each call reads several files.
func Total() uint64 {
	var info unix.Sysinfo_t
	if unix.Sysinfo(&info) != nil {
		return 0
	}
	return min(info.Totalram*uint64(info.Unit), cgroupLimit(os.DirFS("/")))
}

const unlimited uint64 = math.MaxUint64

// cgroupLimit returns the lowest memory limit of the process, under cgroup v2 or v1. memory.high counts as a limit,
// because the kernel throttles a process above it.
func cgroupLimit(root fs.FS) uint64 {
	limit := unlimited
	groups, _ := fs.ReadFile(root, "proc/self/cgroup") // missing in a kernel without cgroups
	for line := range strings.Lines(string(groups)) {
		fields := strings.SplitN(strings.TrimSuffix(line, "\n"), ":", 3) // ID, controllers, path
		switch {
		case len(fields) < 3:
		case fields[1] == "":
			limit = min(limit, lowestLimit(root, "sys/fs/cgroup", fields[2], "memory.max", "memory.high"))
		case slices.Contains(strings.Split(fields[1], ","), "memory"):
			limit = min(limit, lowestLimit(root, "sys/fs/cgroup/memory", fields[2], "memory.limit_in_bytes"))
		}
	}
	return limit
}

// lowestLimit returns the lowest number in the named files of a cgroup and its ancestors. A file that is missing or
// contains "max" sets no limit.
func lowestLimit(root fs.FS, mount, group string, names ...string) uint64 {
	limit := unlimited
	for group = path.Clean("/" + group); ; group = path.Dir(group) {
		for _, name := range names {
			text, _ := fs.ReadFile(root, path.Join(mount, group, name))
			if n, err := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 64); err == nil {
				limit = min(limit, n)
			}
		}
		if group == "/" {
			return limit
		}
	}
}
