package shares

import (
	"context"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"lunar/internal/clock"
)

// Linux's SMB client can hold a file after the program has closed it: for a readahead, or for a write that was in
// flight when lunard exited. In kernels such as 6.1.176, that file no longer keeps the superblock alive. If the server
// answers after the unmount, the kernel uses freed memory, and the node can panic. So the superblock outlives its mount,
// and counts toward MaxMounts meanwhile.
//
// The delays only narrow the window. A server that answers echoes can hold a write for longer, and the agent's exit
// releases the superblock at once.
const (
	lingerTime       = 2 * time.Second
	forcedLingerTime = 10 * time.Minute // far beyond the reconnect that fails the requests of a silent server
)

// smbSuperblock is a detached clone of a mount, which does not keep that mount busy. The zero value holds nothing.
type smbSuperblock struct{ clone *os.File }

// holdIfSMB sends nothing to the server.
func holdIfSMB(at string) smbSuperblock {
	mounts, _ := os.ReadFile("/proc/self/mounts")
	if !strings.Contains(string(mounts), " "+at+" cifs ") {
		return smbSuperblock{}
	}
	fd, err := unix.OpenTree(unix.AT_FDCWD, at, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_SYMLINK_NOFOLLOW)
	if err != nil {
		return smbSuperblock{}
	}
	return smbSuperblock{os.NewFile(uintptr(fd), at)}
}

// linger waits, and then releases the superblock.
func (s smbSuperblock) linger(ctx context.Context, forced bool) {
	if s.clone == nil {
		return
	}
	wait := lingerTime
	if forced {
		wait = forcedLingerTime
	}
	_ = clock.Sleep(ctx, wait)
	_ = s.clone.Close()
}
