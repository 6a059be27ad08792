package filesystem

import (
	"errors"
	"fmt"
	"os"
	"path"

	"golang.org/x/sys/unix"
)

// A repair moves a file whose folder is damaged to LostAndFound, and names it by its inode number. The file's origin is
// the path under which Lunar last knew it. It is only a hint: it may be missing, or outdated by a crash or an older release.

// LostAndFound is the folder in which a repair puts the files that have lost their names.
const LostAndFound = "lost+found"

const originAttribute = "trusted.lunar.origin"

// SetOrigin records p as the origin of f, which may be open with O_PATH. It is durable with the next commit, and alters
// the file's change time. It returns ErrInodeLocked while the file's extent map is being read.
func SetOrigin(f *os.File, p string) error {
	err := UnlessLocked(f, func() error { return unix.Setxattr(ProcPath(f), originAttribute, []byte(p), 0) })
	if err != nil {
		return fmt.Errorf("set %s: %w", originAttribute, err)
	}
	return nil
}

// Origin returns the origin of f, or "" if it has none.
func Origin(f *os.File) (string, error) {
	buf := make([]byte, unix.PathMax)
	n, err := GetXattr(f, originAttribute, buf)
	switch {
	case errors.Is(err, unix.ENODATA) || errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.ERANGE):
		return "", nil
	case err != nil:
		return "", AsReadError(fmt.Errorf("read %s: %w", originAttribute, err))
	}
	return string(buf[:n]), nil
}

// IsFixedFolder reports whether a folder at p is the hidden folder or lies directly in it. Those are never renamed.
func IsFixedFolder(p string) bool { return p == HiddenFolder || path.Dir(p) == HiddenFolder }

// RecordFixedOrigins gives the fixed folders their origins, unless they have them.
func (m *Mount) RecordFixedOrigins() error {
	names, err := m.Names(HiddenFolder)
	if len(names) == 0 {
		return err
	}
	for _, name := range append(names, ".") {
		p := path.Join(HiddenFolder, name)
		f, openErr := m.Open(p, unix.O_PATH|unix.O_DIRECTORY, 0)
		if openErr != nil {
			continue // a file, which may be replaced at any time
		}
		if origin, _ := Origin(f); origin != p {
			err = errors.Join(err, SetOrigin(f, p))
		}
		_ = f.Close()
	}
	return err
}
