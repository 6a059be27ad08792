package filesystem

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// ENODATA has two meanings: a file lacks an attribute, or the disk reports a medium error. XFS passes the second on from
// getxattr(2) and removexattr(2) in kernels from before September 2025, which can even crash on it. Any kernel may
// return it from another call, such as open(2).
//
// So this package returns ENODATA for an attribute only if listxattr(2) has succeeded without its name. The list comes
// first, because it reads the attribute's blocks safely.

// mediumError turns ENODATA from a call that names no attribute into EIO.
func mediumError(err error) error {
	if errors.Is(err, unix.ENODATA) {
		return AsReadError(fmt.Errorf("the disk reports a medium error: %w", unix.EIO))
	}
	return err
}

func listXattrs(f *os.File, buf []byte) (int, error) {
	n, err := unix.Listxattr(ProcPath(f), buf)
	return n, mediumError(err)
}

// mayHaveXattr returns false only if f certainly lacks the attribute. For a file with more names than Linux can
// list, it returns true with complete set to false, once the kernel has read all of them.
func mayHaveXattr(f *os.File, name string) (listed, complete bool, err error) {
	const usualList = 512
	buf := make([]byte, usualList)
	n, err := listXattrs(f, buf)
	if errors.Is(err, unix.ERANGE) {
		buf = make([]byte, MaxXattr)
		n, err = listXattrs(f, buf)
	}
	if errors.Is(err, unix.E2BIG) {
		_, err = listXattrs(f, nil)
		return true, false, err
	}
	if err != nil {
		return false, false, err
	}
	return slices.Contains(strings.Split(string(buf[:n]), "\x00"), name), true, nil
}

// ifListed calls use, which reads or removes an attribute, unless f lacks it. f may be open with O_PATH.
func ifListed(f *os.File, name string, use func() error) error {
	const tries = 8 // others may remove and set the attribute between two calls
	for range tries {
		listed, complete, err := mayHaveXattr(f, name)
		if err != nil {
			return err
		}
		if !listed {
			return unix.ENODATA
		}
		if err := use(); !complete || !errors.Is(err, unix.ENODATA) {
			return err
		}
	}
	return mediumError(unix.ENODATA)
}

func getXattr(f *os.File, name string, buf []byte) (n int, err error) {
	err = ifListed(f, name, func() (err error) {
		n, err = unix.Getxattr(ProcPath(f), name, buf)
		return err
	})
	return n, err
}

// RemoveXattrNow is removexattr(2) for a file whose extent map is not being read. f may be open with O_PATH.
func RemoveXattrNow(f *os.File, name string) error {
	return ifListed(f, name, func() error { return unix.Removexattr(ProcPath(f), name) })
}
