package filesystem

import (
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"
)

// After a failover, the next coordinator replays every XFS commit since the last metadata writeback, with several
// synchronous reads for each commit. First writes make many small commits, so the 30 s between two writebacks can add
// seconds to a failover. XFS has no interval for a single mount, and no call that starts a writeback without stopping
// all writes.

// writebackIntervalFile holds the interval of the metadata writeback of all XFS mounts, in hundredths of a second.
const writebackIntervalFile = "/proc/sys/fs/xfs/xfssyncd_centisecs"

const (
	defaultWritebackInterval = "3000"
	shortWritebackInterval   = "100" // the kernel's minimum
)

// ShortenLogReplay makes every XFS of this machine write its metadata back each second. It keeps an interval that the
// administrator has changed.
func ShortenLogReplay() error {
	fd, err := unix.Fsopen(string(XFS), unix.FSOPEN_CLOEXEC) // loads the module, which creates the setting
	if err != nil {
		return fmt.Errorf("load XFS: %w", err)
	}
	defer func() { _ = unix.Close(fd) }()
	return shortenWritebackInterval(writebackIntervalFile)
}

func shortenWritebackInterval(file string) error {
	interval, err := os.ReadFile(file)
	if err != nil || strings.TrimSpace(string(interval)) != defaultWritebackInterval {
		return err
	}
	return os.WriteFile(file, []byte(shortWritebackInterval), 0)
}
