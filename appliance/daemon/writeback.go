package daemon

import (
	"log/slog"
	"os"
	"syscall"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
)

// flusherEnv is set by the unit of a node that is a hypervisor.
const flusherEnv = "LUNAR_IO_FLUSHER"

// protectFromWriteback keeps lunard going on a machine that writes to lunard's own LUNs. Short of memory, the
// kernel would have lunard wait for dirty pages that only lunard can write. As an I/O flusher it allocates without
// starting I/O, and only the dirty pages of the disk that it writes to slow it down. Later threads, io_uring's
// workers and child processes inherit that.
func protectFromWriteback(log *slog.Logger) {
	if os.Getenv(flusherEnv) != "1" {
		return
	}
	if _, _, errno := syscall.AllThreadsSyscall6(unix.SYS_PRCTL, unix.PR_SET_IO_FLUSHER, 1, 0, 0, 0, 0); errno != 0 {
		log.Warn("cannot set PR_SET_IO_FLUSHER (needs CAP_SYS_RESOURCE): lunard may stall when memory is low",
			"error", errno)
	}
}

func shortenLogReplay(log *slog.Logger) {
	if err := filesystem.ShortenLogReplay(); err != nil {
		log.Warn("failover of a busy volume can take seconds longer: set fs.xfs.xfssyncd_centisecs to 100", "error", err)
	}
}
