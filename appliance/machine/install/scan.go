package install

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/cespare/xxhash/v2"

	"lunar/appliance/api"
	"lunar/appliance/internal/sysfs"
)

// blockDevice is a disk, a partition or a device on top of either, as lsblk describes it.
type blockDevice struct {
	Name       string        `json:"kname"`
	Type       string        `json:"type"`
	Size       int64         `json:"size"`
	SectorSize int           `json:"log-sec"`
	ReadOnly   bool          `json:"ro"`
	Transport  string        `json:"tran"`
	Vendor     string        `json:"vendor"`
	Model      string        `json:"model"`
	Serial     string        `json:"serial"`
	WWN        string        `json:"wwn"`
	FSType     string        `json:"fstype"`
	Label      string        `json:"label"`
	MountPoint string        `json:"mountpoint"`
	Children   []blockDevice `json:"children"`
}

const lsblkColumns = "KNAME,TYPE,SIZE,LOG-SEC,RO,TRAN,VENDOR,MODEL,SERIAL,WWN,FSTYPE,LABEL,MOUNTPOINT"

// has reports whether the device or a device on top of it matches.
func (b blockDevice) has(match func(blockDevice) bool) bool {
	return match(b) || slices.ContainsFunc(b.Children, func(child blockDevice) bool { return child.has(match) })
}

// attachment says whether other machines can reach a disk.
type attachment int

const (
	possiblyShared attachment = iota
	internalDisk
	removableDisk
	sanLUN
)

// headSize is how much of the start of a disk is examined.
const headSize = 1 << 20

// disk is a possible target of the installation.
type disk struct {
	blockDevice
	path       string
	attachment attachment
	bus        string // for people
	readError  error

	headSum     uint64 // detects a change between the scan and the first write
	zeroed      bool
	interrupted bool // the first sector is the marker
	system      bool // a complete Lunar system
}

// scanDisks describes the disks of this machine.
func scanDisks(ctx context.Context) ([]disk, error) {
	// lsblk takes the signatures from udev.
	if _, err := run(ctx, "udevadm", "settle", "--timeout=120"); err != nil {
		return nil, err
	}
	text, err := run(ctx, "lsblk", "--json", "--bytes", "--tree=KNAME", "--output", lsblkColumns)
	if err != nil {
		return nil, err
	}
	disks, err := parseDisks(text, "/sys")
	for i := range disks {
		disks[i].examine("/dev/" + disks[i].Name)
	}
	return disks, err
}

// parseDisks turns lsblk's output into disks, without reading them.
func parseDisks(text []byte, sys string) ([]disk, error) {
	var list struct{ BlockDevices []blockDevice }
	if err := json.Unmarshal(text, &list); err != nil {
		return nil, fmt.Errorf("lsblk: %w", err)
	}
	var disks []disk
	paths := map[string]int{}
	for _, device := range list.BlockDevices {
		if device.Type != "disk" || device.Size <= 0 {
			continue
		}
		d := disk{blockDevice: device}
		d.Vendor = strings.TrimSpace(d.Vendor)
		d.Model = strings.TrimSpace(d.Model)
		d.Serial = strings.TrimSpace(d.Serial)
		d.attachment, d.bus = classify(d.blockDevice, sys)
		paths[d.WWN]++
		disks = append(disks, d)
	}
	for i, d := range disks {
		switch {
		case d.WWN == "" || paths[d.WWN] == 1:
		case d.attachment == possiblyShared:
			disks[i].attachment, disks[i].bus = sanLUN, "multipath"
		case d.attachment == internalDisk: // some cheap disks all have the same WWN
			disks[i].attachment, disks[i].bus = possiblyShared, d.bus+" with a duplicate WWN"
		}
	}
	return disks, nil
}

var (
	virtualDisk = regexp.MustCompile(`(?i)^(QEMU QEMU.HARDDISK|(VMware|Msft) Virtual.disk)$`)
	raidVolume  = regexp.MustCompile(`^(DELL PERC|HPE? LOGICAL.VOLUME|(LSI|AVAGO|BROADCOM) MR\d)`)
	networkDisk = regexp.MustCompile(`^(nbd|rbd|drbd)\d`)
)

// classify determines how a disk is attached. Only a known kind of disk counts as internal.
func classify(b blockDevice, sys string) (kind attachment, bus string) {
	product := b.Vendor + " " + b.Model
	switch {
	case b.Transport == "iscsi":
		return sanLUN, "iSCSI"
	case b.Transport == "fc" || b.Transport == "fcoe":
		return sanLUN, "Fibre Channel"
	case networkDisk.MatchString(b.Name):
		return sanLUN, "network"
	case b.has(func(b blockDevice) bool { return b.Type == "mpath" || b.FSType == "mpath_member" }):
		return sanLUN, "multipath"
	case strings.HasPrefix(b.Name, "nvme"):
		return classifyNVMe(filepath.Join(sys, "block", b.Name, "device"))
	case b.Transport == "usb":
		return removableDisk, "USB"
	case strings.HasPrefix(b.Name, "mmcblk"):
		return removableDisk, "SD/MMC"
	case b.Transport == "sas":
		return possiblyShared, "SAS"
	case b.Transport == "sata" || b.Transport == "ata":
		return internalDisk, "SATA"
	case strings.HasPrefix(b.Name, "vd") || strings.HasPrefix(b.Name, "xvd") || virtualDisk.MatchString(product):
		return internalDisk, "virtual"
	case raidVolume.MatchString(product):
		return internalDisk, "RAID"
	}
	return possiblyShared, "unknown transport"
}

// classifyNVMe examines the parent of a namespace in sysfs: a controller, or a subsystem with its controllers.
func classifyNVMe(parent string) (kind attachment, bus string) {
	files, _ := filepath.Glob(filepath.Join(parent, "nvme*", "transport"))
	// Linux makes the subsystem the parent if the drive supports several controllers. A controller that is attached to
	// another server is not visible here.
	multiController := len(files) > 0
	if !multiController {
		files = []string{filepath.Join(parent, "transport")}
	}
	for _, file := range files {
		transport, err := sysfs.Read(file)
		if err != nil {
			return possiblyShared, "unknown transport"
		}
		if transport != "pcie" {
			return sanLUN, "NVMe-oF"
		}
	}
	if multiController {
		return possiblyShared, "NVMe, possibly dual-port"
	}
	return internalDisk, "NVMe"
}

// examine reads the start of the disk. A SAN LUN is not read, since a passive path can block for minutes.
func (d *disk) examine(path string) {
	d.path = path
	if d.attachment == sanLUN {
		return
	}
	file, err := os.Open(path)
	if err != nil {
		d.readError = err
		return
	}
	defer func() { _ = file.Close() }()
	head := make([]byte, headSize)
	if _, d.readError = file.ReadAt(head[:min(headSize, d.Size)], 0); d.readError != nil {
		return
	}
	d.headSum = xxhash.Sum64(head)
	d.zeroed = bytes.Count(head, []byte{0}) == len(head)
	d.interrupted = bytes.HasPrefix(head, marker())
	stateInUTF16 := strings.Join(strings.Split(stateLabel, ""), "\x00")
	d.system = bytes.HasPrefix(head[510:], []byte("\x55\xaaEFI PART")) &&
		bytes.Contains(head[:gptSize], []byte(stateInUTF16))
}

// empty reports whether the disk shows no sign of data.
func (d disk) empty() bool {
	return (d.zeroed || d.interrupted) && d.FSType == "" && len(d.Children) == 0
}

// possibleVolume reports whether the disk looks like a Lunar volume. To be sure, the installer would have to mount
// the file system, which is unsafe while a node uses the volume.
func (d disk) possibleVolume() bool { return d.FSType == "xfs" || d.FSType == "ext4" }

// maxContents bounds the partitions that the description of a disk lists.
const maxContents = 6

// content describes what the disk holds.
func (d disk) content() string {
	switch {
	case d.system:
		return "a Lunar system"
	case d.possibleVolume():
		return d.signature() + ", possibly a Lunar volume"
	case d.interrupted && d.empty():
		return "an interrupted Lunar installation"
	case d.FSType != "":
		return d.signature()
	case d.empty():
		return "empty"
	case len(d.Children) == 0:
		return "unrecognized data"
	}
	var parts []string
	for _, child := range d.Children[:min(len(d.Children), maxContents)] {
		parts = append(parts, api.RoundSize(child.Size)+" "+child.signature())
	}
	if more := len(d.Children) - maxContents; more > 0 {
		parts = append(parts, fmt.Sprintf("and %d more", more))
	}
	return "partitions (" + strings.Join(parts, ", ") + ")"
}

func (b blockDevice) signature() string {
	if b.Label != "" {
		return fmt.Sprintf("%s %q", b.FSType, b.Label)
	}
	return cmp.Or(b.FSType, "unrecognized")
}

// String identifies the disk.
func (d disk) String() string {
	return fmt.Sprintf("%s: %s, serial %s, %s, %s",
		d.Name, cmp.Or(d.Model, "no model"), cmp.Or(d.Serial, "unknown"), api.RoundSize(d.Size), d.bus)
}
