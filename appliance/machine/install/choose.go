package install

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/machine/firstboot"
)

const (
	mediumLabel = "LUNAR-INSTALL" // see images/iso/build
	autoDisk    = "auto"          // the value of install-disk that lets the installer choose
)

// unusable returns why nobody can choose the disk, or "".
func (d disk) unusable(minSize int64) string {
	switch {
	case d.attachment == sanLUN:
		return "it is a SAN LUN (" + d.bus + ")"
	case d.has(func(b blockDevice) bool { return b.Label == mediumLabel }):
		return "it is the installation medium"
	case d.has(func(b blockDevice) bool { return firstboot.IsConfigLabel(b.Label) }):
		return "it is the configuration disk"
	case d.has(func(b blockDevice) bool { return b.MountPoint != "" || b.Type != "disk" && b.Type != "part" }):
		return "it is in use"
	case d.ReadOnly:
		return "it is read-only"
	case d.SectorSize != sectorSize:
		return fmt.Sprintf("it has %d-byte logical sectors, and Lunar needs %d", d.SectorSize, sectorSize)
	case d.Size < minSize:
		return "it is too small; Lunar needs " + api.FormatSize(minSize)
	case d.readError != nil:
		return "it cannot be read: " + d.readError.Error()
	}
	return ""
}

// caution returns why the installer does not choose a usable disk by itself, or "".
func (d disk) caution() string {
	switch {
	case d.attachment == possiblyShared:
		return "other machines may share it (" + d.bus + ")"
	case d.possibleVolume():
		return "it may be a Lunar volume"
	case d.attachment == removableDisk:
		return "it is removable"
	case !d.empty():
		return "it is not empty"
	}
	return ""
}

// chooseUnattended returns the disk that the setting install-disk selects.
func chooseUnattended(disks []disk, setting string, minSize int64) (disk, error) {
	// Any disk counts. Otherwise a medium that is left in the drive would erase the next disk at each boot.
	if i := slices.IndexFunc(disks, func(d disk) bool { return d.system }); i >= 0 {
		return disk{}, fmt.Errorf("%s already holds a Lunar system: boot it, or reinstall interactively", disks[i].Name)
	}
	if strings.EqualFold(setting, autoDisk) {
		return chooseOnlyEmpty(disks, minSize)
	}
	if slices.ContainsFunc(disks, func(d disk) bool { return d.Name == strings.TrimPrefix(setting, "/dev/") }) {
		return disk{}, fmt.Errorf("the name %s can change at each boot: use the disk's serial number", setting)
	}
	matches := slices.DeleteFunc(slices.Clone(disks), func(d disk) bool { return !d.matches(setting) })
	if len(matches) == 0 {
		return disk{}, fmt.Errorf("no disk has the serial number, WWN or link %q", setting)
	}
	if len(matches) > 1 {
		return disk{}, fmt.Errorf("%q matches several disks: %s", setting, names(matches))
	}
	d := matches[0]
	if reason := d.unusable(minSize); reason != "" {
		return disk{}, fmt.Errorf("%s cannot be used: %s", d.Name, reason)
	}
	if d.possibleVolume() {
		return disk{}, fmt.Errorf("%s may be a Lunar volume, which only an interactive installation erases", d.Name)
	}
	return d, nil
}

func chooseOnlyEmpty(disks []disk, minSize int64) (disk, error) {
	var candidates []disk
	var reasons []string
	for _, d := range disks {
		if d.readError != nil && d.Size >= minSize { // an empty floppy drive is unreadable too
			return disk{}, fmt.Errorf("%s cannot be read and may hold a Lunar system (%w): set %s to a serial number",
				d.Name, d.readError, firstboot.InstallDisk)
		}
		if reason := cmp.Or(d.unusable(minSize), d.caution()); reason != "" {
			reasons = append(reasons, d.Name+": "+reason)
		} else {
			candidates = append(candidates, d)
		}
	}
	switch {
	case len(disks) == 0:
		return disk{}, errors.New("no disk was found")
	case len(candidates) == 0:
		return disk{}, fmt.Errorf("there is no empty internal disk (%s)", strings.Join(reasons, "; "))
	case len(candidates) > 1:
		return disk{}, fmt.Errorf("several internal disks are empty (%s): set %s to a serial number",
			names(candidates), firstboot.InstallDisk)
	}
	return candidates[0], nil
}

// matches reports whether id is the disk's serial number, its WWN, or a link to the disk.
func (d disk) matches(id string) bool {
	if filepath.IsAbs(id) {
		target, err := filepath.EvalSymlinks(id)
		return err == nil && target == d.path
	}
	return strings.EqualFold(id, d.Serial) || strings.EqualFold(id, d.WWN) || strings.EqualFold("0x"+id, d.WWN)
}

func names(disks []disk) string {
	list := make([]string, len(disks))
	for i, d := range disks {
		list[i] = d.Name
	}
	return strings.Join(list, ", ")
}
