package destination

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
)

// A probe is an empty file by which nodes find out whether a path leads to the same folder on all of them. One
// node creates it, and the others look for it. Each probe has a new name, so that no node has cached its absence.
const probePrefix = ".lunar-probe-"

var probeID = regexp.MustCompile(`^\w{16,64}$`)

// ProbeStep is what a node does with a probe.
type ProbeStep string

// The steps of a probe.
const (
	CreateProbe ProbeStep = "create"
	FindProbe   ProbeStep = "find"
	RemoveProbe ProbeStep = "remove"
)

// LocalFolder returns the folder in this node's file system that holds the destination, also if restic or rclone
// writes it. It returns "" if the location names none.
func (o Options) LocalFolder() string {
	at := o.Location
	for _, prefix := range []string{"restic:local:", "restic:", "rclone::local:", "rclone:"} {
		at = strings.TrimPrefix(at, prefix)
	}
	if !filepath.IsAbs(at) {
		return ""
	}
	return filepath.Clean(at)
}

// inLocalFolder runs call on the LocalFolder, and gives up if its file system hangs.
func (o Options) inLocalFolder(ctx context.Context, call func(*os.Root) error) error {
	if err := Check(o.Location); err != nil {
		return err
	}
	s, err := openFolder(ctx, o.LocalFolder(), o.Timeout)
	if err != nil {
		return err
	}
	defer s.Close() //nolint:contextcheck // it has its own timeout, and must run after ctx has ended
	return s.do(ctx, func() error { return call(s.root) })
}

// Probe takes one step with the probe of that ID in the LocalFolder. It reports whether the probe exists afterwards.
func (o Options) Probe(ctx context.Context, step ProbeStep, id string) (exists bool, err error) {
	if !probeID.MatchString(id) {
		return false, api.Errorf(api.Invalid, "%q is not a valid probe ID", id)
	}
	var found bool
	err = o.inLocalFolder(ctx, func(root *os.Root) (err error) {
		switch step {
		case CreateProbe:
			err = root.WriteFile(probePrefix+id, nil, 0o600)
		case RemoveProbe:
			err = ignoreMissing(root.Remove(probePrefix + id))
		case FindProbe:
		}
		if err != nil {
			return err
		}
		_, err = root.Lstat(probePrefix + id)
		found = !errors.Is(err, fs.ErrNotExist)
		return ignoreMissing(err)
	})
	if err != nil {
		return false, err
	}
	return found, nil
}

// SharesFileSystem reports whether the LocalFolder is on the file system of one of the paths. It compares devices,
// since systemd gives lunard separate bind mounts of one file system.
func (o Options) SharesFileSystem(ctx context.Context, paths ...string) bool {
	var shares bool
	err := o.inLocalFolder(ctx, func(*os.Root) error {
		var own, other unix.Stat_t
		if err := unix.Stat(o.LocalFolder(), &own); err != nil {
			return err
		}
		for _, path := range paths {
			shares = shares || unix.Stat(path, &other) == nil && other.Dev == own.Dev
		}
		return nil
	})
	return err == nil && shares
}
