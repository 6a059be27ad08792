package destination

import (
	"os"
	"sync"

	"golang.org/x/sys/unix"
)

// shareLocks maps a lockIdentity to the store that holds it. Each store has its own mount. With an NFS 4 write
// delegation, the kernel keeps a flock within the mount until the server recalls the delegation, and the server does
// not recall it for another mount of the same client.
var shareLocks sync.Map

// lockIdentity recognizes a lock file through any mount and any name of its server.
type lockIdentity struct {
	folder   string
	inode    uint64
	modified unix.Timespec // tells servers apart; the file is never written
}

// openLock opens a folder's lock file. On a share, it fails if another store of this process has done so.
func (s *folderStore) openLock(folder string) (*os.File, error) {
	lock, err := s.openFile(folder+lockName, os.O_RDWR|os.O_CREATE)
	if err != nil || s.share == nil {
		return lock, err
	}
	var stat unix.Stat_t
	if err := unix.Fstat(int(lock.Fd()), &stat); err != nil {
		return nil, err
	}
	if holder, _ := shareLocks.LoadOrStore(lockIdentity{folder, stat.Ino, stat.Mtim}, s); holder != s {
		return nil, unix.EWOULDBLOCK
	}
	return lock, nil
}

func (s *folderStore) releaseShareLocks() {
	for identity := range shareLocks.Range {
		shareLocks.CompareAndDelete(identity, s)
	}
}
