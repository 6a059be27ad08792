package device

import (
	"context"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"

	"golang.org/x/sys/unix"
)

// FileSystemID returns the UUID of the XFS or ext file system that begins with head, the first
// 4 KiB of a device; "" for any other content.
func FileSystemID(head []byte) string {
	for _, s := range signatures {
		if _, hasID := labelOffsets[s.typ]; hasID && s.matches(head, nil) {
			return describeContent(s, head).UUID
		}
	}
	return ""
}

// activeReads maps each device that is being read to a channel that is closed afterwards. A hung
// device thus blocks one goroutine, however often it is queried.
var activeReads sync.Map

// FileSystemIDs reads the FileSystemID of devices side by side. It leaves out those that fail, or
// have not answered when ctx ends. One copy of a mirror has the ID "", whatever it holds.
func FileSystemIDs(ctx context.Context, paths []string) map[string]string {
	type result struct {
		path, id string
		err      error
	}
	results := make(chan result, len(paths))
	for _, path := range paths {
		go func() { // outlives ctx only for as long as the kernel holds the read
			id, err := readFileSystemID(ctx, path)
			results <- result{path, id, err}
		}()
	}
	ids := map[string]string{}
	for range paths {
		select {
		case r := <-results:
			if r.err == nil {
				ids[r.path] = r.id
			}
		case <-ctx.Done():
			return ids
		}
	}
	return ids
}

func readFileSystemID(ctx context.Context, path string) (string, error) {
	done := make(chan struct{})
	for other, busy := activeReads.LoadOrStore(path, done); busy; other, busy = activeReads.LoadOrStore(path, done) {
		earlier, _ := other.(chan struct{})
		select {
		case <-earlier:
		case <-ctx.Done():
			return "", ctx.Err()
		}
	}
	defer close(done)
	defer activeReads.Delete(path)
	f, err := openDirect(path, unix.O_RDONLY)
	if err != nil {
		return "", err
	}
	defer func() { _ = f.Close() }()
	head := aligned(4096)
	if _, err := f.ReadAt(head, 0); err != nil {
		return "", fmt.Errorf("read %s: %w", path, err)
	}
	id := FileSystemID(head)
	if id == "" {
		return "", nil
	}
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return "", err
	}
	if _, mirrored, err := mirrorContent(f, head, size); mirrored || err != nil {
		return "", err
	}
	return id, nil
}

// Unused lists the devices that have sectors and are not mounted or claimed, as far as sysfs and
// this mount namespace show. Drives for removable media and the layers of a mirror are left out.
func Unused() (paths []string) {
	for _, path := range Paths() {
		sys := sysOf(path)
		if readAttr(sys, "size") != "0\n" && readAttr(sys, "removable") != "1\n" && !isMirrorLayerAt(sys) &&
			len(usersOf(sys)) == 0 {
			paths = append(paths, path)
		}
	}
	return paths
}

// sysOf returns the folder in sysfs of the device at path.
func sysOf(path string) string { return blockDevices + "/" + sysName(resolve(path)) }

// Identity returns the present identity of the device at path.
func Identity(path string) string {
	wwid, _ := identify(sysOf(path))
	return wwid
}

// NamedByKernel reports whether an identity is only the kernel's name for the device.
func NamedByKernel(wwid string) bool { return strings.HasPrefix(wwid, "name.") }

// NamedByPath reports whether an identity is made of a name that may change: the kernel's, or that
// of a loop device's file.
func NamedByPath(wwid string) bool { return NamedByKernel(wwid) || strings.HasPrefix(wwid, "file.") }

// Removed reports whether the kernel has deleted the device. It never works again then: the LUN
// comes back as another device.
func (d *Device) Removed() bool {
	_, err := os.Stat(d.sys)
	return os.IsNotExist(err)
}
