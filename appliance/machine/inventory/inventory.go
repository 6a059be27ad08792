// Package inventory reads a machine's processors, memory, clock, kernel and firmware state.
package inventory

import (
	"cmp"
	"io/fs"
	"os"
	"runtime"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
)

const (
	// secureBootVariable has four bytes of attributes, and then the value.
	secureBootVariable = "sys/firmware/efi/efivars/SecureBoot-8be4df61-93ca-11d2-aa0d-00e098032b8c"
	// unsynchronizedError is the kernel's maximum clock error in microseconds without a time service. The flag
	// STA_UNSYNC would mislead: time services also set it to keep the kernel from writing the hardware clock.
	unsynchronizedError = 16_000_000
	loadScale           = 1 << 16
)

// Read describes this machine. Values that cannot be read stay empty.
func Read() api.Machine {
	m := readFiles(os.DirFS("/"))
	m.CPUs = runtime.NumCPU()
	m.Time = time.Now().UTC()
	var info unix.Sysinfo_t
	if unix.Sysinfo(&info) == nil {
		m.Load = float64(info.Loads[0]) / loadScale
		m.Booted = m.Time.Add(-time.Duration(info.Uptime) * time.Second).Truncate(time.Second)
	}
	var clock unix.Timex
	_, err := unix.Adjtimex(&clock)
	m.Synchronized = err == nil && clock.Maxerror < unsynchronizedError
	return m
}

func readFiles(root fs.FS) api.Machine {
	read := func(name string) string {
		data, _ := fs.ReadFile(root, name)
		return strings.TrimSpace(string(data))
	}
	memory := read("proc/meminfo")
	return api.Machine{
		System:     strings.Trim(field(read("usr/lib/os-release"), "PRETTY_NAME", "="), `"'`),
		Kernel:     read("proc/sys/kernel/osrelease"),
		SecureBoot: secureBoot(root),
		Model: strings.TrimSpace(read("sys/class/dmi/id/sys_vendor") +
			" " + read("sys/class/dmi/id/product_name")),
		CPUModel:        cmp.Or(field(read("proc/cpuinfo"), "model name", ":"), runtime.GOARCH),
		Memory:          memoryField(memory, "MemTotal"),
		MemoryAvailable: memoryField(memory, "MemAvailable"),
	}
}

func secureBoot(root fs.FS) string {
	switch value, _ := fs.ReadFile(root, secureBootVariable); {
	case len(value) != 5:
		return "unsupported"
	case value[4] == 1:
		return "enabled"
	}
	return "disabled"
}

// field returns the value of the first line with that name.
func field(text, name, separator string) string {
	for line := range strings.Lines(text) {
		if key, value, _ := strings.Cut(line, separator); strings.TrimSpace(key) == name {
			return strings.TrimSpace(value)
		}
	}
	return ""
}

func memoryField(text, name string) int64 {
	kib, _ := strconv.ParseUint(strings.TrimSuffix(field(text, name, ":"), " kB"), 10, 50)
	return int64(kib) << 10
}
