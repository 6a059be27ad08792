package device

import (
	"errors"
	"slices"

	"golang.org/x/sys/unix"
)

// Each volume polls sysfs all the time. These functions make a third of the system calls of package os, which also
// registers each file with the network poller.

// sysfsChunk is the size of a read. Nearly all attributes are shorter.
const sysfsChunk = 512

// readAttr returns the content of an attribute, or "" if it cannot be read.
func readAttr(dir, file string) string {
	fd, err := uninterrupted(func() (int, error) { return unix.Open(dir+"/"+file, unix.O_RDONLY|unix.O_CLOEXEC, 0) })
	if err != nil {
		return ""
	}
	defer func() { _ = unix.Close(fd) }()
	var chunk [sysfsChunk]byte
	for content := ""; ; {
		n, err := uninterrupted(func() (int, error) { return unix.Read(fd, chunk[:]) })
		if err != nil {
			return ""
		}
		content += string(chunk[:n])
		if n < len(chunk) {
			return content
		}
	}
}

// listFolder returns the sorted paths of a folder's entries, or nil if the folder cannot be read.
func listFolder(dir string) (paths []string) {
	const flags = unix.O_RDONLY | unix.O_DIRECTORY | unix.O_CLOEXEC
	fd, err := uninterrupted(func() (int, error) { return unix.Open(dir, flags, 0) })
	if err != nil {
		return nil
	}
	defer func() { _ = unix.Close(fd) }()
	var chunk [sysfsChunk]byte
	for {
		n, err := uninterrupted(func() (int, error) { return unix.ReadDirent(fd, chunk[:]) })
		if err != nil || n == 0 {
			slices.Sort(paths)
			return paths
		}
		_, _, names := unix.ParseDirent(chunk[:n], -1, nil)
		for _, name := range names {
			paths = append(paths, dir+"/"+name)
		}
	}
}

func uninterrupted(call func() (int, error)) (int, error) {
	for {
		if n, err := call(); !errors.Is(err, unix.EINTR) {
			return n, err
		}
	}
}
