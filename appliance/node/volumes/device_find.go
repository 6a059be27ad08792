package volumes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/config"
	"lunar/datapath/device"
)

// probeLimit bounds the reading of file system UUIDs from devices.
const probeLimit = 3 * time.Second

func fileSystemIDs(ctx context.Context, paths ...string) map[string]string {
	ctx, cancel := context.WithTimeout(ctx, probeLimit)
	defer cancel()
	return device.FileSystemIDs(ctx, paths)
}

// deviceFinder finds a volume among this node's block devices, by the identity of its LUN and by
// the UUID of its file system.
type deviceFinder struct {
	volume     records.Volume
	storage    *config.Storage
	scanner    *deviceScanner
	standalone bool // the node is in no cluster

	unread []string // those results of paths that failed or did not answer
}

func (attacher *Attacher) finder(r records.Volume) *deviceFinder {
	return &deviceFinder{
		volume: r, storage: &attacher.deps.Storage, scanner: &attacher.scanner,
		standalone: attacher.deps.DB.InCluster() == "",
	}
}

// open opens the best of the volume's devices.
func (f *deviceFinder) open(ctx context.Context) (*device.Device, error) {
	paths, err := f.paths(ctx)
	for _, path := range paths {
		dev, failed := device.Open(path)
		if failed == nil && f.accepts(path, dev.WWID) {
			return dev, nil
		}
		if failed == nil {
			failed = errors.Join(fmt.Errorf("%s is now a different LUN", path), dev.Close())
		}
		err = api.Errorf(api.Unavailable, "no disk path: %v", failed)
	}
	return nil, err
}

// accepts reports whether a device with the volume's file system may be used without the user's
// confirmation. With another WWID it may be a snapshot of the LUN, unless both WWIDs are merely
// device names.
func (f *deviceFinder) accepts(path, wwid string) bool {
	if device.HasPlaceholder(path, f.volume.WWID) {
		return true
	}
	onlyName := device.NamedByKernel
	if f.standalone {
		onlyName = device.NamedByPath
	}
	return device.SameLUN(wwid, f.volume.WWID) || f.volume.UUID != "" && onlyName(wwid) && onlyName(f.volume.WWID)
}

// paths returns the volume's devices, the best first, or an error that explains why there is none.
func (f *deviceFinder) paths(ctx context.Context) ([]string, error) {
	all, err := f.scanner.scan(f.storage.Allowed)
	if err != nil {
		return nil, err
	}
	paths := all.Find(f.volume.WWID)
	ids := fileSystemIDs(ctx, withPathsBelow(paths...)...)
	if err := checkMultipathMap(ids); err != nil {
		return nil, err
	}
	missing := fmt.Sprintf("this node has no device with the identity %s (it was %s)", f.volume.WWID, f.volume.Device)
	paths = slices.DeleteFunc(paths, func(path string) bool {
		id, read := ids[path]
		other := read && f.volume.UUID != "" && id != f.volume.UUID
		if other {
			missing = fmt.Sprintf("%s has the identity %s, but %s", path, f.volume.WWID, mismatchText(id, f.volume.UUID))
		}
		return other
	})
	if len(paths) == 0 {
		return f.byFileSystem(ctx, missing)
	}
	f.unread = slices.DeleteFunc(slices.Clone(paths), func(path string) bool { _, read := ids[path]; return read })
	slices.SortStableFunc(paths, func(a, b string) int {
		return cmp.Or(
			// a map's path can't be mounted
			cmp.Compare(len(device.MapAbove(a)), len(device.MapAbove(b))),
			cmp.Compare(len(ids[b]), len(ids[a])),
			trueFirst(a == f.volume.Device, b == f.volume.Device))
	})
	return paths, nil
}

// usedBefore lists the devices that an earlier process may have used for the volume.
func (f *deviceFinder) usedBefore(ctx context.Context, all device.Inventory) []string {
	paths := all.Find(f.volume.WWID)
	if device.NamedByKernel(f.volume.WWID) {
		renamed, _ := f.paths(ctx)
		paths = append(paths, renamed...)
	}
	return paths
}

func trueFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return -1
	}
	return 1
}

// withPathsBelow returns the devices and the paths of the multipath maps among them. It does not go by
// identities, since the paths of a LUN that has none do not share one.
func withPathsBelow(devices ...string) []string {
	all := slices.Clone(devices)
	for _, path := range devices {
		all = append(all, device.PathsOfMap(path)...)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

func mismatchText(found, want string) string {
	return fmt.Sprintf("its file system is %s, and the volume's is %s", cmp.Or(found, "missing"), want)
}

// checkMultipathMap refuses a multipath map that joins two LUNs. ids maps each device to the UUID
// of its file system.
func checkMultipathMap(ids map[string]string) error {
	first := map[string]string{} // a path of each map
	for path, id := range ids {
		above := device.MapAbove(path)
		if other, ok := first[above]; ok && above != "" && ids[other] != id {
			return api.Errorf(api.Refused,
				"two LUNs have the same identity: %s and %s, both paths of %s, hold different data",
				min(path, other), max(path, other), above).WithHint("give each LUN a unique serial number on the array")
		}
		first[above] = path
	}
	return nil
}

// byFileSystem searches the unused devices for the volume's file system. missing explains why the
// search by WWID has failed.
func (f *deviceFinder) byFileSystem(ctx context.Context, missing string) ([]string, error) {
	var found []string
	if f.volume.UUID != "" {
		// A guest decides what its disk holds, and a read of one may wait for this very node.
		unused := slices.DeleteFunc(f.storage.Allowed(device.Unused()), func(path string) bool {
			return device.LunarLUN(path) != ""
		})
		for path, id := range fileSystemIDs(ctx, unused...) {
			if id == f.volume.UUID {
				found = append(found, path)
			}
		}
	}
	slices.Sort(found)
	switch {
	case len(found) == 0:
		return nil, api.Errorf(api.Unavailable, "no disk path: %s", missing).
			WithHint("check the SAN connection; the node retries automatically. If the disk is lost: lunarctl "+
				"volume replace %s DEVICE", f.volume.Name)
	case len(found) == 1 && f.accepts(found[0], device.Identity(found[0])):
		return found, nil
	}
	return nil, api.Errorf(api.Unavailable, "no disk path: %s; the volume's file system is on %s", missing, strings.Join(found, ", ")).
		WithHint("%s", movedHint(found[0], f.volume.Name))
}

func movedHint(path, volume string) string {
	return fmt.Sprintf("if the LUN has moved to that device, and it is not an older copy: lunarctl volume add %s "+
		"--name %s", path, volume)
}

// FileSystemID returns the UUID of a device's file system, or "" if the device is unreadable or has
// no file system that a volume can use.
func FileSystemID(dev *device.Device) string {
	found, err := dev.Probe()
	if err != nil || len(found) == 0 {
		return ""
	}
	return found[0].UUID
}

// CheckSingleLUN refuses a multipath map whose paths lead to different LUNs.
func CheckSingleLUN(ctx context.Context, dev *device.Device) error {
	return checkMultipathMap(fileSystemIDs(ctx, withPathsBelow(dev.Path)...))
}

// Finds reports whether this node has a device with the volume's LUN and file system.
func (attacher *Attacher) Finds(ctx context.Context, r records.Volume) bool {
	if r.Mirrored() { // every node can create its front
		return true
	}
	_, err := attacher.finder(r).paths(ctx)
	return err == nil
}
