package device

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"
)

// mapPrefix begins the device-mapper UUID of a multipath map. The rest is the ID of its paths from
// scsi_id or udev.
const mapPrefix = "mpath-"

// scsiID matches an ID from scsi_id: the type of the designator, then its value.
var scsiID = regexp.MustCompile(`^([23])([0-9a-f]{16,32})$`)

// mapPartition matches the UUID that kpartx gives a partition of a map.
var mapPartition = regexp.MustCompile(`^(part\d+)-(mpath-.*)`)

// SameLUN reports whether two identities name the same LUN. That of a multipath map differs from
// that of its paths.
func SameLUN(a, b string) bool { return a == b || pathWWID(a) == pathWWID(b) }

// pathWWID converts the identity of a multipath map to that of its paths in sysfs. It returns other
// identities unchanged.
func pathWWID(wwid string) string {
	wwid = mapPartition.ReplaceAllString(wwid, "$2-$1")
	disk, part, isPart := strings.Cut(wwid, "-part")
	id, isMap := strings.CutPrefix(disk, mapPrefix)
	if !isMap {
		return wwid
	}
	if m := scsiID.FindStringSubmatch(id); m != nil {
		id = map[string]string{"2": "eui.", "3": "naa."}[m[1]] + m[2]
	} else if vendorID, ok := strings.CutPrefix(id, "1"); ok {
		id = "t10." + vendorID
	}
	if isPart {
		id += "-part" + part
	}
	return id
}

// mapAboveAt is MapAbove for the sysfs folder sys.
func mapAboveAt(sys string) string {
	for _, h := range listFolder(sys + "/holders") {
		if strings.HasPrefix(readAttr(h, "dm/uuid"), mapPrefix) {
			return "/dev/" + filepath.Base(h)
		}
	}
	return ""
}

// MapAbove returns the multipath map that has claimed the device at path, or "".
func MapAbove(path string) string { return mapAboveAt("/sys/class/block/" + sysName(resolve(path))) }

// UsesMultipath reports whether a multipath map lies at or below the device.
func UsesMultipath(path string) bool { return usesMultipathAt(sysOf(path)) }

func usesMultipathAt(sys string) bool {
	below, _ := filepath.Glob(sys + "/slaves/*")
	return strings.HasPrefix(readAttr(sys, "dm/uuid"), mapPrefix) || slices.ContainsFunc(below, usesMultipathAt)
}

// queuesForEverAt reports whether a multipath map queues I/O while it has no path. It fails if device-mapper cannot be
// queried.
func queuesForEverAt(sys string) (bool, error) {
	if !strings.HasPrefix(readAttr(sys, "dm/uuid"), mapPrefix) {
		return false, nil
	}
	table, err := mapTable(strings.TrimSpace(readAttr(sys, "dev")))
	if err != nil {
		return false, fmt.Errorf("the table of %s: %w", filepath.Base(sys), err)
	}
	return hasFeature(table, "queue_if_no_path"), nil
}

// StopQueueing makes each multipath map at or below the device fail its I/O if it queues and has no
// working path, and reports whether there was one. multipathd lets it queue again when a path
// returns.
func StopQueueing(path string) (stopped bool, err error) { return stopQueueingAt(sysOf(path)) }

func stopQueueingAt(sys string) (stopped bool, err error) {
	if !strings.HasPrefix(readAttr(sys, "dm/uuid"), mapPrefix) {
		below, _ := filepath.Glob(sys + "/slaves/*")
		for _, b := range below {
			one, failed := stopQueueingAt(b)
			stopped, err = stopped || one, errors.Join(err, failed)
		}
		return stopped, err
	}
	if queues, err := queuesForEverAt(sys); !queues {
		return false, err
	}
	number := strings.TrimSpace(readAttr(sys, "dev"))
	status, err := mapperIoctl(number, dmTableStatus, 0, "")
	if err != nil || activePath.MatchString(firstTarget(status)) {
		return false, err
	}
	_, err = mapperIoctl(number, dmTargetMessage, 0, "fail_if_no_path")
	return err == nil, err
}

// activePath finds a working path in a multipath target's status.
var activePath = regexp.MustCompile(`\d+:\d+ A `)

// hasFeature reports whether a multipath table, which begins with a count and that many features,
// has feature.
func hasFeature(table, feature string) bool {
	fields := strings.Fields(table)
	if len(fields) == 0 {
		return false
	}
	n, err := strconv.ParseUint(fields[0], 10, 16)
	if err != nil {
		return false
	}
	for _, f := range fields[1:min(len(fields), int(n)+1)] {
		if f == feature {
			return true
		}
	}
	return false
}

// struct dm_ioctl and struct dm_target_spec of linux/dm-ioctl.h, and its ioctls.
const (
	dmTableStatus   = 0xc138fd0c
	dmTargetMessage = 0xc138fd0e
	dmHeader        = 312
	dmSpec          = 40
	dmTableFlag     = 1 << 4
	dmTableBytes    = 16 << 10
)

// mapTable returns the table of the first target of a device, given as MAJOR:MINOR. Tests replace
// it.
var mapTable = func(number string) (string, error) {
	b, err := mapperIoctl(number, dmTableStatus, dmTableFlag, "")
	return firstTarget(b), err
}

// mapperIoctl sends a device-mapper request for a device and returns the reply. message goes to the
// first target.
func mapperIoctl(number string, request uint, flags uint32, message string) ([]byte, error) {
	var major, minor uint32
	if _, err := fmt.Sscanf(number, "%d:%d", &major, &minor); err != nil {
		return nil, err
	}
	control, err := os.OpenFile("/dev/mapper/control", os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer func() { _ = control.Close() }()
	b := make([]byte, dmTableBytes)
	for i, v := range []uint32{4, 0, 0, dmTableBytes, dmHeader} { // version, data_size, data_start
		binary.NativeEndian.PutUint32(b[4*i:], v)
	}
	binary.NativeEndian.PutUint32(b[28:], flags)
	binary.NativeEndian.PutUint64(b[40:], unix.Mkdev(major, minor))
	copy(b[dmHeader+8:], message) // struct dm_target_msg: a sector, then the text
	if err := ioctl(int(control.Fd()), request, unsafe.Pointer(&b[0])); err != nil {
		return nil, err
	}
	return b, nil
}

// firstTarget returns the text of the first target in a device-mapper reply, or "" if it is
// truncated.
func firstTarget(b []byte) string {
	if len(b) < dmHeader {
		return ""
	}
	start := uint64(binary.NativeEndian.Uint32(b[16:]))
	if start+dmSpec > uint64(len(b)) {
		return ""
	}
	text, _, whole := bytes.Cut(b[start+dmSpec:], []byte{0})
	if !whole {
		return ""
	}
	return string(text)
}
