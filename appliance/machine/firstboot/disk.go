package firstboot

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"golang.org/x/sys/unix"
)

// diskLabels and diskTypes return the labels and file systems that a configuration disk may have.
func diskLabels() []string { return []string{"LUNAR-CONFIG", "LUNARCONFIG"} }
func diskTypes() []string  { return []string{"vfat", "iso9660", "ext4"} }

// Disks holds the paths used to find the configuration disk.
type Disks struct {
	ByLabel string // /dev/disk/by-label
	Sys     string // /sys
	Mounts  string // folder for the temporary mount
}

// ErrShared means that other machines can write to a disk.
var ErrShared = errors.New("anyone who can write to it could take control of this machine")

// Config reads lunar.toml from the labelled disk, mounted read-only. A missing disk is not an
// error. It returns ErrShared for a LUN of a SAN.
func (d *Disks) Config() (Settings, error) {
	for _, label := range diskLabels() {
		path := filepath.Join(d.ByLabel, label)
		if _, err := os.Stat(path); err != nil {
			continue
		}
		err := d.checkLocal(path)
		var values Settings
		if err == nil {
			values, err = readDisk(path, d.Mounts)
		}
		if err != nil {
			err = fmt.Errorf("disk %s: %w", label, err)
		}
		return values, err
	}
	return nil, nil
}

// checkLocal refuses a disk that is attached over a network.
func (d *Disks) checkLocal(path string) error {
	var st unix.Stat_t
	if err := unix.Stat(path, &st); err != nil {
		return err
	}
	way, err := networkTransport(filepath.Join(d.Sys, "dev", "block", fmt.Sprintf("%d:%d", unix.Major(st.Rdev), unix.Minor(st.Rdev))))
	switch {
	case err != nil:
		return fmt.Errorf("its connection type is unknown: %w", err)
	case way != "":
		return fmt.Errorf("it is ignored because it is connected over %s: %w: use a local disk, or systemd's "+
			"credentials", way, ErrShared)
	}
	return nil
}

// transports lists the sysfs path components of network-attached devices.
var transports = []struct {
	part *regexp.Regexp
	name string
}{
	{regexp.MustCompile(`/session\d+/`), "iSCSI"},
	{regexp.MustCompile(`/rport-[^/]+/`), "Fibre Channel"},
	{regexp.MustCompile(`/nvme-fabrics/`), "NVMe over a network"},
	{regexp.MustCompile(`/(nbd|rbd|drbd)\d+(/|$)`), "a network"},
}

// networkTransport names the network transport of a block device or of one beneath it. It returns
// "" for a local disk. device is a link in sysfs.
func networkTransport(device string) (string, error) {
	path, err := filepath.EvalSymlinks(device)
	if err != nil {
		return "", err
	}
	for _, w := range transports {
		if w.part.MatchString(path) {
			return w.name, nil
		}
	}
	below, err := filepath.Glob(filepath.Join(path, "slaves", "*")) // as with multipath
	if subsystem := filepath.Dir(path); err == nil && strings.HasPrefix(filepath.Base(subsystem), "nvme-subsys") {
		var controllers []string
		controllers, err = filepath.Glob(filepath.Join(subsystem, "nvme*[0-9]", "transport"))
		below = append(below, controllers...)
	}
	for _, b := range below {
		if way, err := networkTransport(b); way != "" || err != nil {
			return way, err
		}
	}
	return "", err
}

func readDisk(device, dir string) (values Settings, err error) {
	at := filepath.Join(dir, "config-disk")
	if err := os.MkdirAll(at, 0o700); err != nil {
		return nil, err
	}
	for _, kind := range diskTypes() {
		err = unix.Mount(device, at, kind, unix.MS_RDONLY|unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, "")
		if err == nil {
			break
		}
	}
	if err != nil {
		return nil, fmt.Errorf("its file system is damaged, or is not one of %s: %w",
			strings.Join(diskTypes(), ", "), err)
	}
	defer func() { err = errors.Join(err, unix.Unmount(at, unix.MNT_DETACH), os.Remove(at)) }()
	fd, err := unix.Open(filepath.Join(at, "lunar.toml"), unix.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("lunar.toml: %w", err)
	}
	file := os.NewFile(uintptr(fd), "lunar.toml")
	defer func() { _ = file.Close() }()
	text, err := io.ReadAll(io.LimitReader(file, maxFile+1))
	if err != nil {
		return nil, err
	}
	return parseFile(text)
}
