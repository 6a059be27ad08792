package webconsole

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/datapath/device"
)

// diskProbeLimit bounds the wait for disks: a read of a LUN without a path may never return.
const diskProbeLimit = 5 * time.Second

// Disks implements server.Web. A probe claims its disk for a moment, which would fail a mount
// or a mkfs: so volumes are not probed, and no volume is added during the call.
func (w *Service) Disks(ctx context.Context) ([]api.Disk, error) {
	end, err := w.deps.Changes.Acquire(ctx)
	if err != nil {
		return nil, err
	}
	defer end()
	known, err := w.volumeDisks(ctx)
	if err != nil {
		return nil, err
	}
	paths := w.deps.Storage.Allowed(device.Paths())
	exported, err := volumes.ExportedDisks(ctx, w.deps.DB, paths)
	if err != nil {
		return nil, err
	}
	disks := []api.Disk{}
	for _, path := range paths {
		if device.MapAbove(path) != "" || device.IsMirrorLayer(path) {
			continue
		}
		d := known[path]
		if lun, ok := exported[path]; ok && d.State == "" {
			d.State, d.Detail = api.DiskInUse, lun
		}
		sectors, _ := strconv.ParseInt(diskAttribute(path, "size"), 10, 64)
		d.Path, d.Size = path, sectors*512
		d.Model = cmp.Or(diskAttribute(path, "dm/name"), diskAttribute(path, "device/model"))
		if d.Size > 0 && diskAttribute(path, "hidden") != "1" { // NVMe hides a namespace's paths
			disks = append(disks, d)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, diskProbeLimit)
	defer cancel()
	w.probes.fill(ctx, disks, probeDisk)
	return disks, nil
}

// volumeDisks returns the devices that are a volume, or have one in a partition, by path.
func (w *Service) volumeDisks(ctx context.Context) (map[string]api.Disk, error) {
	out := map[string]api.Disk{}
	for _, v := range w.deps.Volumes.All() {
		r := v.Record()
		wwids, err := w.localDisks(ctx, &r)
		if err != nil {
			return nil, err
		}
		paths := map[string]string{} // to their WWIDs
		for _, wwid := range wwids {
			found, err := device.Find(wwid)
			if err != nil {
				return nil, err
			}
			for _, path := range found {
				paths[path] = wwid
			}
		}
		for path, wwid := range paths {
			out[path] = api.Disk{State: api.DiskVolume, WWID: wwid, Detail: r.Name}
			if sys, err := filepath.EvalSymlinks(diskSysfs(path)); err == nil && diskAttribute(path, "partition") != "" {
				whole := "/dev/" + filepath.Base(filepath.Dir(sys))
				out[whole] = api.Disk{State: api.DiskInUse, Detail: path + " is volume " + r.Name}
			}
		}
	}
	return out, nil
}

// localDisks returns the WWIDs of the disks that hold a volume on this node.
func (w *Service) localDisks(ctx context.Context, r *records.Volume) (wwids []string, _ error) {
	if !r.Mirrored() {
		return []string{r.WWID}, nil
	}
	m, err := w.deps.DB.Mirror(ctx, r.ID)
	for _, c := range m.Disks() {
		if c.Node == w.deps.Node {
			wwids = append(wwids, c.WWID)
		}
	}
	return wwids, operation.APIError(err)
}

func diskSysfs(path string) string {
	return "/sys/class/block/" + strings.ReplaceAll(strings.TrimPrefix(path, "/dev/"), "/", "!")
}

func diskAttribute(path, name string) string {
	text, _ := os.ReadFile(filepath.Join(diskSysfs(path), name))
	return strings.TrimSpace(string(text))
}

// diskProbes owns the goroutines that read disks: one per disk at most, however long it hangs.
type diskProbes struct{ running sync.Map }

// fill probes the disks that have no state, all at once, and waits for them until ctx ends.
func (p *diskProbes) fill(ctx context.Context, disks []api.Disk, probe func(*api.Disk) error) {
	results, index := make(chan api.Disk, len(disks)), map[string]int{}
	for i, d := range disks {
		if d.State != "" {
			continue
		}
		disks[i].State, disks[i].Detail = api.DiskUnusable, "it does not answer"
		if _, hangs := p.running.LoadOrStore(d.Path, true); hangs {
			continue
		}
		index[d.Path] = i
		go func() {
			if err := probe(&d); err != nil {
				d.State, d.Detail = api.DiskUnusable, err.Error()
			}
			p.running.Delete(d.Path)
			results <- d
		}()
	}
	for range len(index) {
		select {
		case d := <-results:
			disks[index[d.Path]] = d
		case <-ctx.Done():
			return
		}
	}
}

// probeDisk fills in whether d is in use and what it holds. It does not write to the disk.
func probeDisk(d *api.Disk) error {
	dev, err := device.Open(d.Path)
	if err != nil {
		return err
	}
	defer func() { _ = dev.Close() }()
	d.WWID = dev.WWID
	if dev.ReadOnly {
		d.State, d.Detail = api.DiskUnusable, "read-only"
		return nil
	}
	if err := dev.InUse(); err != nil {
		inUse, ok := errors.AsType[*device.InUseError](err)
		if !ok {
			return err
		}
		d.State, d.Detail = api.DiskInUse, inUse.Users
		return nil
	}
	found, err := dev.Probe()
	d.State = api.DiskFree
	if len(found) > 0 {
		d.State, d.Detail = api.DiskHasData, found[0].String()
		if t := found[0].Type; t == "xfs" || t == "ext4" {
			d.FileSystem = t
		}
	}
	return err
}
