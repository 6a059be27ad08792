package volumes

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
	"lunar/datapath/device"
)

// Table lists the volumes that this node knows, on line or not.
type Table struct {
	mu            sync.RWMutex // guards the maps and each volume's record; no other lock is taken under it
	byID          map[string]*Volume
	formerNames   map[string]string // by ID; nil until the table has been compared with the database
	recordVersion uint64
}

// NewTable returns an empty table.
func NewTable() *Table { return &Table{byID: map[string]*Volume{}} }

// RecordVersion grows whenever the record of a volume is replaced.
func (tbl *Table) RecordVersion() uint64 {
	tbl.mu.RLock()
	defer tbl.mu.RUnlock()
	return tbl.recordVersion
}

// Add adds a volume to the table. It starts off line.
func (tbl *Table) Add(r records.Volume) *Volume {
	v := &Volume{tbl: tbl, ID: r.ID, record: r}
	v.unit.Store(r.AllocationUnit)
	tbl.mu.Lock()
	defer tbl.mu.Unlock()
	tbl.byID[r.ID] = v
	return v
}

// Remove drops a volume from the table. It always returns nil.
func (tbl *Table) Remove(volumeID string) error {
	tbl.mu.Lock()
	defer tbl.mu.Unlock()
	if v := tbl.byID[volumeID]; v != nil && tbl.formerNames != nil {
		tbl.formerNames[volumeID] = v.record.Name
	}
	delete(tbl.byID, volumeID)
	return nil
}

// SetHistories tells the table, once it matches the database, what volumes were called.
func (tbl *Table) SetHistories(all []records.VolumeHistory) {
	tbl.mu.Lock()
	defer tbl.mu.Unlock()
	tbl.formerNames = map[string]string{}
	for i := range all {
		tbl.formerNames[all[i].Last.ID] = all[i].Last.Name
	}
}

// Ejected reports whether a volume is known not to be in the cluster. The empty ID names no volume.
func (tbl *Table) Ejected(volumeID string) bool {
	tbl.mu.RLock()
	defer tbl.mu.RUnlock()
	return volumeID != "" && tbl.formerNames != nil && tbl.byID[volumeID] == nil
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

// NameOf returns a volume's name, or the ID itself if the volume is not known. The name of an ejected
// volume is marked, since another may have it by now.
func (tbl *Table) NameOf(volumeID string) string {
	tbl.mu.RLock()
	defer tbl.mu.RUnlock()
	if v := tbl.byID[volumeID]; v != nil {
		return v.record.Name
	}
	if name := tbl.formerNames[volumeID]; name != "" {
		return name + " (ejected)"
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
	if err := tbl.checkLUNFree(dev, "", r.AllowUnfenced); err != nil {
		return err
	}
	if v, _ := tbl.ByName(r.Name); v != nil {
		return api.Errorf(api.Exists, "volume %s already exists on LUN %s, and %s is another disk",
			r.Name, v.Record().WWID, dev.Path).
			WithHint("choose another --name; or, if its disk is lost: lunarctl volume replace %s %s", r.Name, dev.Path)
	}
	return nil
}

// CheckNotAnother refuses the LUN of any volume but that with the given ID.
func (tbl *Table) CheckNotAnother(dev *device.Device, volumeID string) error {
	return tbl.checkLUNFree(dev, volumeID, false)
}

func (tbl *Table) checkLUNFree(dev *device.Device, exceptID string, allowUnfenced bool) error {
	id := FileSystemID(dev)
	for _, v := range tbl.All() {
		r := v.Record()
		// Any number of disks may have one placeholder, so there the file system decides.
		byPlaceholder := device.HasPlaceholder(dev.Path, r.WWID) && (r.UUID == "" || id == r.UUID)
		// So it does for a disk without an identity, which has another name on each node.
		nameless := device.NamedByKernel(r.WWID) && device.NamedByKernel(dev.WWID)
		same := device.SameLUN(r.WWID, dev.WWID) || byPlaceholder || nameless && id != "" && id == r.UUID
		switch {
		case !same || r.ID == exceptID:
			continue
		case id == "" || r.UUID != "" && id != r.UUID:
			return api.Errorf(api.Exists,
				"%s has the identity of volume %s (%s), but %s: two LUNs have the same identity, or it was overwritten",
				dev.Path, r.Name, dev.WWID, mismatchText(id, cmp.Or(r.UUID, r.FileSystem))).
				WithHint("give each LUN a unique serial number on the array; or, if the volume's disk is lost: "+
					"lunarctl volume replace %s %s", r.Name, dev.Path)
		case allowUnfenced && !r.AllowUnfenced:
			return RefuseFencingFlag(r.Name)
		}
		// Until 0.10: lunarctl of 0.8 knows these words.
		refusal := api.Errorf(api.Exists, "%s is volume %s already (%s)", dev.Path, r.Name, dev.WWID)
		refusal.Subject = r.Name
		return refusal.WithReason(api.AlreadyVolume)
	}
	return nil
}

// RefuseFencingFlag returns the error for an add that would have to change the fencing of a volume.
func RefuseFencingFlag(volume string) error {
	return api.Errorf(api.Refused, "volume %s exists, and was added without --allow-unfenced", volume).
		WithHint("lunarctl volume set %s --allow-unfenced on", volume)
}

// Responsive reports whether the table's lock can be taken in time, for the watchdog.
func (tbl *Table) Responsive(ctx context.Context, within time.Duration) bool {
	return operation.CanLock(ctx, &tbl.mu, within)
}
