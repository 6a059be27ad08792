package gateproc

import (
	"fmt"
	"os"
	"runtime/debug"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"lunar/internal/ioflusher"
)

// gcPercent is low because the heap consists mostly of buffers that last, and all of it is locked.
const gcPercent = 20

// protect keeps the process working while memory is exhausted, as far as the kernel allows.
func protect() (r Report) {
	debug.SetGCPercent(gcPercent)
	if err := lockMemory(); err != nil {
		r.Notes = append(r.Notes, fmt.Sprintf("memory is not locked (raise RLIMIT_MEMLOCK): %v", err))
	} else {
		r.Locked = true
	}
	r.Flusher = ioflusher.IsSet()
	if !r.Flusher {
		r.Notes = append(r.Notes, "PR_SET_IO_FLUSHER is not set: it needs CAP_SYS_RESOURCE")
	}
	// This fails without CAP_SYS_RESOURCE. The score inherited from lunard is low enough then.
	_ = os.WriteFile("/proc/self/oom_score_adj", []byte("-1000"), 0)
	_ = unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0) // keeps the key and the guests' data out of core files
	return r
}

// lockMemory makes the program and all future memory resident, so that a leg's first large write needs no free page.
// The runtime's present tables are large and sparse, so they are locked as they are used.
func lockMemory() error {
	if err := unix.Mlockall(unix.MCL_CURRENT | unix.MCL_ONFAULT); err != nil {
		return err
	}
	if err := unix.Mlockall(unix.MCL_FUTURE); err != nil {
		return err
	}
	self, err := procfs.Self()
	if err != nil {
		return err
	}
	mappings, err := self.ProcMaps()
	if err != nil {
		return err
	}
	for _, m := range mappings {
		if m.Inode == 0 || !m.Perms.Read {
			continue
		}
		if _, _, errno := unix.Syscall(unix.SYS_MLOCK, m.StartAddr, m.EndAddr-m.StartAddr, 0); errno != 0 {
			return fmt.Errorf("load %s: %w", m.Pathname, errno)
		}
	}
	return nil
}
