package catalog

import (
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
)

// An unnamed file that is given up is freed in one go, and an unmount or the next mount waits for that.
// A staged one has a name in StagingFolder, so that its removal goes through the trash, also after a crash.

// stagedPath returns where Stage puts f, and whether it is there.
func (tr *Tree) stagedPath(f *os.File) (p string, staged bool) {
	st, err := filesystem.StatAt(int(f.Fd()), "", "")
	p = fmt.Sprintf("%s/file-%016x", StagingFolder, uint64(st.ID))
	return p, err == nil && unix.Fstatat(int(tr.fs.Root().Fd()), p, new(unix.Stat_t), unix.AT_SYMLINK_NOFOLLOW) == nil
}

// Stage prepares the file that BuildFile is making for many extents. If that fails, it stays unnamed.
func (tr *Tree) Stage(f *os.File) {
	if p, _ := tr.stagedPath(f); tr.fs.MkdirAll(StagingFolder) == nil {
		_ = unix.Linkat(unix.AT_FDCWD, filesystem.ProcPath(f), int(tr.fs.Root().Fd()), p, unix.AT_SYMLINK_FOLLOW)
	}
}

// nameBuilt makes name in folder the only name of f. It returns EEXIST if that is taken.
func (tr *Tree) nameBuilt(f, folder *os.File, name string) error {
	if p, staged := tr.stagedPath(f); staged {
		return unix.Renameat2(int(tr.fs.Root().Fd()), p, int(folder.Fd()), name, unix.RENAME_NOREPLACE)
	}
	return unix.Linkat(unix.AT_FDCWD, filesystem.ProcPath(f), int(folder.Fd()), name, unix.AT_SYMLINK_FOLLOW)
}

// closeBuilt closes f, and removes it if it is still staged.
func (tr *Tree) closeBuilt(f *os.File) {
	p, staged := tr.stagedPath(f)
	_ = f.Close()
	if staged {
		_ = tr.fs.RemoveAll(p) // else the next mount does
	}
}

// WithScratchFile calls use with a staged file, and removes the file afterwards.
func (tr *Tree) WithScratchFile(use func(*os.File) error) error {
	f, err := tr.fs.Open(".", unix.O_TMPFILE|unix.O_RDWR|unix.O_DIRECT, 0o600)
	if err != nil {
		return err
	}
	defer tr.closeBuilt(f)
	if _, err := tr.fs.LimitCopyOnWrite(f); err != nil {
		return err
	}
	tr.Stage(f)
	return use(f)
}
