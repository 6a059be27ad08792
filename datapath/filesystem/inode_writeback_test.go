package filesystem

import "testing"

func FuzzXFSInode(f *testing.F) {
	f.Add(append([]byte("XFSB"), make([]byte, 508)...), uint64(131))
	f.Add(append([]byte("IN\x00\x00\x03"), make([]byte, 507)...), uint64(0))
	f.Fuzz(func(t *testing.T, p []byte, inode uint64) {
		off, isSuperblock := xfsInodeOffset(p, inode)
		_, isInode := xfsChangeTime(p, inode)
		if isSuperblock && (off < 0 || isInode) {
			t.Errorf("offset %d; also an inode: %v", off, isInode)
		}
		if flagged, ok := xfsReflinkFlag(p, inode); ok && !isInode || flagged && !ok {
			t.Errorf("flagged: %v; has flags: %v; an inode: %v", flagged, ok, isInode)
		}
	})
}
