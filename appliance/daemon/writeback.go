package daemon

import (
	"log/slog"

	"lunar/datapath/filesystem"
	"lunar/internal/ioflusher"
)

// protectFromWriteback keeps lunard going on a machine that writes to lunard's own LUNs or files. Short of memory,
// the kernel would have lunard wait for dirty pages that only lunard can write.
func protectFromWriteback(log *slog.Logger) {
	if err := ioflusher.SetAll(); err != nil {
		log.Warn("cannot set PR_SET_IO_FLUSHER (needs CAP_SYS_RESOURCE): lunard may stall when memory is low",
			"error", err)
	}
}

func shortenLogReplay(log *slog.Logger) {
	if err := filesystem.ShortenLogReplay(); err != nil {
		log.Warn("failover of a busy volume can take seconds longer: set fs.xfs.xfssyncd_centisecs to 100", "error", err)
	}
}
