package volumes

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
	"lunar/datapath/device"
)

// TableDeps holds the arguments of NewTable.
type TableDeps struct {
	Log *slog.Logger
	DB  *cluster.DB
}

// Table lists the volumes that this node knows, on line or not.
type Table struct {
	log *slog.Logger
	db  *cluster.DB

	mu   sync.RWMutex // guards byID and each volume's record; no other lock is taken under it
	byID map[string]*Volume
}

// NewTable returns an empty table.
func NewTable(d TableDeps) *Table {
	return &Table{
		log: d.Log, db: d.DB,
		byID: map[string]*Volume{},
	}
}

// Add adds a volume to the table. It starts off line.
func (tbl *Table) Add(r records.Volume) *Volume {
	v := &Volume{tbl: tbl, ID: r.ID, record: r}
	tbl.mu.Lock()
	defer tbl.mu.Unlock()
	tbl.byID[r.ID] = v
	return v
}

// Remove drops a volume from the table. It always returns nil.
func (tbl *Table) Remove(volumeID string) error {
	tbl.mu.Lock()
	defer tbl.mu.Unlock()
	delete(tbl.byID, volumeID)
	return nil
}

// All returns the volumes, sorted by name.
func (tbl *Table) All() []*Volume {
	tbl.mu.RLock()
	defer tbl.mu.RUnlock()
	out := make([]*Volume, 0, len(tbl.byID))
	for _, v := range tbl.byID {
		out = append(out, v)
	}
	slices.SortFunc(out, func(a, b *Volume) int { return cmp.Compare(a.record.Name, b.record.Name) })
	return out
}

// ByName finds a volume by name.
func (tbl *Table) ByName(name string) (*Volume, error) {
	tbl.mu.RLock()
	defer tbl.mu.RUnlock()
	for _, v := range tbl.byID {
		if v.record.Name == name {
			return v, nil
		}
	}
	return nil, api.Errorf(api.NotFound, "there is no volume %q", name).WithHint("`lunarctl volume list` shows the volumes")
}

// ByID returns a volume, or nil if it is not known.
func (tbl *Table) ByID(id string) *Volume {
	tbl.mu.RLock()
	defer tbl.mu.RUnlock()
	return tbl.byID[id]
}

// NameOf returns a volume's name, or the ID itself if the volume is not known.
func (tbl *Table) NameOf(volumeID string) string {
	if v := tbl.ByID(volumeID); v != nil {
		return v.Name()
	}
	return volumeID
}

// Names returns the names of all volumes at one instant, by ID.
func (tbl *Table) Names() map[string]string {
	tbl.mu.RLock()
	defer tbl.mu.RUnlock()
	names := make(map[string]string, len(tbl.byID))
	for id, v := range tbl.byID {
		names[id] = v.record.Name
	}
	return names
}

// With borrows the named volume, runs call, and converts its error for the API. It fails if the
// volume is off line.
func (tbl *Table) With(volume string, call func(v *Volume, att *Attachment) error) error {
	v, err := tbl.ByName(volume)
	if err != nil {
		return err
	}
	att, release := v.Borrow()
	if att == nil {
		return api.Errorf(api.Unavailable, "volume %s is not available: %s", volume, v.OfflineReason())
	}
	defer release()
	return operation.APIError(call(v, att))
}

// Collect calls list for the named volume. If volume is "", it joins the results of all volumes and
// skips those that are unavailable or beyond the caller's token.
func Collect[T any](
	ctx context.Context, tbl *Table, volume string, list func(ctx context.Context, volume string) ([]T, error),
) ([]T, error) {
	if volume != "" {
		return list(ctx, volume)
	}
	out := []T{}
	for _, v := range tbl.All() {
		if !api.TokenOf(ctx).Covers(v.Name()) {
			continue
		}
		items, err := list(ctx, v.Name())
		if err != nil && api.CodeOf(err) != api.Unavailable {
			return nil, err
		}
		out = append(out, items...)
	}
	return out, nil
}

// NameOrDefault returns name or, if it is empty, the first free one of Volume1, Volume2, and so on.
func (tbl *Table) NameOrDefault(name string) string {
	if name != "" {
		return name
	}
	tbl.mu.RLock()
	defer tbl.mu.RUnlock()
	taken := map[string]bool{}
	for _, v := range tbl.byID {
		taken[v.record.Name] = true
	}
	for i := 1; ; i++ {
		if name := fmt.Sprintf("Volume%d", i); !taken[name] {
			return name
		}
	}
}

// CheckNew refuses a name or a LUN that is a volume already, before anything is formatted.
func (tbl *Table) CheckNew(dev *device.Device, r api.AddVolume) error {
	id := FileSystemID(dev)
	tbl.mu.RLock()
	defer tbl.mu.RUnlock()
	for _, v := range tbl.byID {
		// Any number of disks may have one placeholder, so there the file system decides.
		byPlaceholder := device.HasPlaceholder(dev.Path, v.record.WWID) && (v.record.UUID == "" || id == v.record.UUID)
		// So it does for a disk without an identity, which has another name on each node.
		nameless := device.NamedByKernel(v.record.WWID) && device.NamedByKernel(dev.WWID)
		if device.SameLUN(v.record.WWID, dev.WWID) || byPlaceholder || nameless && id != "" && id == v.record.UUID {
			if v.record.UUID != "" && id != v.record.UUID {
				return api.Errorf(api.Exists,
					"%s has the identity of volume %s (%s), but %s: two LUNs have one identity, or it was overwritten",
					dev.Path, v.record.Name, dev.WWID, mismatchText(id, v.record.UUID)).
					WithHint("give each LUN a serial number of its own on the array, or eject a volume that is no more")
			}
			return api.Errorf(api.Exists, "%s is volume %s already (%s)", dev.Path, v.record.Name, dev.WWID)
		}
		if v.record.Name == r.Name {
			return api.Errorf(api.Exists, "there is a volume %s already, on %s", r.Name, v.record.Device).WithHint("choose another --name")
		}
	}
	return nil
}

// Responsive reports whether the table's lock can be taken in time, for the watchdog.
func (tbl *Table) Responsive(ctx context.Context, within time.Duration) bool {
	return operation.CanLock(ctx, &tbl.mu, within)
}
