package filesystem

import (
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// unsupportedAttributes mark files that must not be written, or whose blocks do not hold their
// plain content. The words are those of chattr(1).
var unsupportedAttributes = []struct {
	attribute    uint64
	what, remedy string
}{
	{unix.STATX_ATTR_IMMUTABLE, "immutable", "make it writable with chattr -i"},
	{unix.STATX_ATTR_APPEND, "append-only", "make it writable with chattr -a"},
	{unix.STATX_ATTR_COMPRESSED, "compressed", "copy it to a plain file"},
	{unix.STATX_ATTR_ENCRYPTED, "encrypted", "copy it to a plain file"},
	{unix.STATX_ATTR_VERITY, "protected by fs-verity", "copy it to a plain file"},
	{unix.STATX_ATTR_DAX, "accessed by DAX", "clear that with chattr -x"},
}

// checkAttributes refuses a file that is not regular or has an unsupported attribute. f may be open
// with O_PATH.
func checkAttributes(f *os.File) error {
	var st unix.Statx_t
	if err := unix.Statx(int(f.Fd()), "", unix.AT_EMPTY_PATH, unix.STATX_TYPE, &st); err != nil {
		return err
	}
	switch st.Mode & unix.S_IFMT {
	case unix.S_IFREG:
	case unix.S_IFDIR:
		return fmt.Errorf("%w: it is a folder: %w", ErrPath, unix.EISDIR)
	default:
		return fmt.Errorf("%w: it is not a regular file", ErrPath)
	}
	for _, a := range unsupportedAttributes {
		if st.Attributes&a.attribute != 0 {
			return fmt.Errorf("%w: the file is %s: %s", ErrUnsupported, a.what, a.remedy)
		}
	}
	return nil
}

// checkPlacement refuses an open file whose data goes through a journal or lies outside the
// volume's data section. FIEMAP reports neither.
func (m *Mount) checkPlacement(f *os.File) error {
	switch m.fs {
	case Ext4:
		const journalData = 0x4000 // FS_JOURNAL_DATA_FL of linux/fs.h
		flags, err := unix.IoctlGetUint32(int(f.Fd()), unix.FS_IOC_GETFLAGS)
		if err == nil && flags&journalData != 0 {
			err = fmt.Errorf("%w: the file's data is journalled: end that with chattr -j", ErrUnsupported)
		}
		return err
	case XFS:
		const realtime = 1 // FS_XFLAG_REALTIME of linux/fs.h
		x, err := getFsxattr(f)
		if err != nil {
			return err
		}
		if x.xflags&realtime != 0 {
			return fmt.Errorf("%w: the file lies in the realtime section: copy it to a plain file", ErrUnsupported)
		}
	}
	return nil
}

// MaxXattr bounds an attribute's value, and a file's list of names, as Linux does.
const MaxXattr = 64 << 10

// ReadXattrs calls read, a form of GetXattr or ListXattrs, on the entry at p.
func (m *Mount) ReadXattrs(p string, read func(f *os.File, buf []byte) (int, error)) ([]byte, error) {
	f, err := m.OpenEntry(p)
	if err != nil {
		return nil, mediumError(err)
	}
	defer func() { _ = f.Close() }()
	buf := make([]byte, MaxXattr)
	n, err := read(f, buf)
	if err != nil {
		return nil, err
	}
	return buf[:n:n], nil
}
