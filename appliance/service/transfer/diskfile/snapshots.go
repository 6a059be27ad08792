package diskfile

import (
	"encoding/binary"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// virtualBoxFolder is the folder, beside a machine's disks, in which VirtualBox keeps their snapshots.
const virtualBoxFolder = "Snapshots"

const guidPattern = `[[:xdigit:]]{8}(-[[:xdigit:]]{4}){3}-[[:xdigit:]]{12}`

// snapshotNaming is how a hypervisor names the files that take a disk's writes after a snapshot.
type snapshotNaming struct {
	formats []Format       // of the disk, by its name
	suffix  *regexp.Regexp // that follows the stem of the disk's name
	advice  string
}

var snapshotNamings = []snapshotNaming{
	{[]Format{VMDK}, regexp.MustCompile(`(?i)^-\d{6}(-(delta|sesparse|s\d{3,}))?\.vmdk$`),
		"make a full clone of the machine in VMware"},
	{[]Format{VHD, VHDX}, regexp.MustCompile(`(?i)^(_` + guidPattern + `|-AutoRecovery)*\.avhdx?$`),
		"merge the newest checkpoint into a new disk with Edit Disk in Hyper-V"},
}

var virtualBoxSnapshot = regexp.MustCompile(`^` + virtualBoxFolder + `/\{` + guidPattern + `\}\.\w+$`)

// findSnapshot returns a file among names that belongs to a snapshot of the disk's file, and how to get a disk
// with its data. No advice may change the base: it can be a template, whose other linked clones that would corrupt.
func findSnapshot(disk string, names []string) (snapshot, advice string) {
	own := stem(disk)
	if parts := extentPattern.FindStringSubmatch(disk); parts != nil {
		own = parts[1]
	}
	for _, name := range names {
		if virtualBoxSnapshot.MatchString(name) && hasEnding(disk, filepath.Ext(name)) {
			return name, "make a full clone of the machine's current state in VirtualBox"
		}
		suffix, ok := strings.CutPrefix(strings.ToLower(name), strings.ToLower(own))
		for _, naming := range snapshotNamings {
			if ok && slices.Contains(naming.formats, ByName(disk)) && naming.suffix.MatchString(suffix) {
				return name, naming.advice
			}
		}
	}
	return "", ""
}

// warnOfSnapshots warns if the disk in the file c is the base of a snapshot beside it, which has the newer data.
func (j *importJob) warnOfSnapshots(disk *sourceDisk, c *fileContent) {
	if c.device {
		return
	}
	names, err := j.neighbors()
	if err != nil {
		disk.warn("may have snapshots in its folder, which cannot be listed: %v", withoutPath(err))
		return
	}
	own := c.base
	if c.path != "" {
		own = filepath.Base(c.path) // the target of a link
	}
	snapshot, advice := findSnapshot(own, names)
	if snapshot == "" && c.path != "" {
		snapshot = findOverlay(c.path, names)
		advice = "flatten the newest overlay into a new file with `qemu-img convert`"
	}
	if snapshot != "" {
		disk.warn("has the snapshot %s in the same folder: the image lacks all later writes; to include them, %s, "+
			"and import the result", snapshot, advice)
	}
}

// Bounds of the search for an overlay: the files that are looked at, and the bytes of each.
const (
	maxOverlayCandidates = 64
	overlayHeadSize      = 4096
)

// findOverlay returns a qcow2 file among names that has the file at path as its backing file, or "". Overlays
// have no naming rule, so this reads the headers of the files whose names begin like the disk's, as libvirt's do.
func findOverlay(path string, names []string) string {
	dir, own := filepath.Split(path)
	tried := 0
	for _, name := range names {
		if name == own || !strings.HasPrefix(name, stem(own)) || !isPlainName(name) {
			continue
		}
		if filepath.Base(backingFileOf(peek(dir+name))) == own {
			return name
		}
		tried++
		if tried == maxOverlayCandidates {
			break
		}
	}
	return ""
}

// peek returns the first bytes of a plain file, or nil.
func peek(path string) fileHead {
	if info, err := os.Lstat(path); err != nil || !info.Mode().IsRegular() {
		return nil
	}
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK|unix.O_NOFOLLOW, 0)
	if err != nil {
		return nil
	}
	defer func() { _ = f.Close() }()
	head, _ := io.ReadAll(io.LimitReader(f, overlayHeadSize)) // a part names no backing file
	return head
}

// backingFileOf returns the backing file that the first bytes of a qcow2 file name, or "".
func backingFileOf(h fileHead) string {
	if len(h) < qcow2HeaderSize || !h.has(0, "QFI\xfb") {
		return ""
	}
	at, length := binary.BigEndian.Uint64(h[8:]), uint64(binary.BigEndian.Uint32(h[16:]))
	if at == 0 || at > uint64(len(h)) || length > uint64(len(h))-at {
		return ""
	}
	return string(h[at : at+length])
}
