package main

import (
	"bytes"
	"os"
)

// xfsIntervalFile is a setting of the whole kernel that lunard changes. The following parts need its former value.
const xfsIntervalFile = "/proc/sys/fs/xfs/xfssyncd_centisecs"

// saveXFSInterval returns a function that restores the interval in file.
func saveXFSInterval(file string) (restore func() error) {
	before, err := os.ReadFile(file)
	if err != nil {
		before = []byte("3000\n") // the default, since XFS is not loaded yet
	}
	return func() error {
		if now, err := os.ReadFile(file); err == nil && !bytes.Equal(now, before) {
			return os.WriteFile(file, before, 0)
		}
		return nil
	}
}
