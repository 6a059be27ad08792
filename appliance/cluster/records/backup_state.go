package records

import (
	"context"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
)

// MaxAgedImages bounds the images in a BackupAges, so that it fits into a record even if no two share a time.
const MaxAgedImages = 16384

// BackupAges says how old the backups of a schedule's images are, so that a status need not ask the destination.
type BackupAges struct {
	ScheduleID string     `json:"scheduleId"`
	Listed     int64      `json:"listed"` // start of the last run that has listed the images, in seconds since 1970
	Seen       int64      `json:"seen"`   // start of the last run whose points Groups includes, likewise
	Groups     []AgeGroup `json:"groups"`
}

// AgeGroup has the images of one age.
type AgeGroup struct {
	Since  int64   `json:"t"`            // of their newest good copies, or else since when they wait for one
	Saved  bool    `json:"ok,omitempty"` // they have a good copy
	Images []int64 `json:"i"`            // 48 bits of a hash of each path
}

// BackupAges returns the ages by the IDs of their schedules.
func (ss *ScheduleStore) BackupAges(ctx context.Context) (map[string]BackupAges, error) {
	stored, _, err := store.List[BackupAges](ctx, ss.kv, store.BackupAgeKeys)
	all := map[string]BackupAges{}
	for _, r := range stored {
		all[r.Value.ScheduleID] = r.Value
	}
	return all, err
}

// UpdateBackupAges changes the ages of a schedule, unless that is deleted; change may run several times. It
// gets the zero value for a schedule that has none yet.
func (ss *ScheduleStore) UpdateBackupAges(ctx context.Context, s *Schedule, change func(*BackupAges)) error {
	return updateOrCreate(ctx, ss.kv, store.BackupAgeKeys+s.Name, func(ages *BackupAges) ([]clientv3.Cmp, error) {
		now, err := store.Get[Schedule](ctx, ss.kv, store.ScheduleKeys+s.Name)
		if err == nil && now.Value.ID != s.ID {
			err = store.ErrNotFound
		}
		if ages.ScheduleID != s.ID {
			*ages = BackupAges{}
		}
		change(ages)
		ages.ScheduleID = s.ID
		return []clientv3.Cmp{store.Present(now.Key)}, err
	})
}

// updateOrCreate is store.Update for a record that may not exist yet. It keeps no unknown fields.
func updateOrCreate[T any](
	ctx context.Context, kv *store.KV, key string, change func(*T) ([]clientv3.Cmp, error),
) error {
	return store.RetryOnConflict(func() (bool, error) {
		r, err := store.GetOrEmpty[T](ctx, kv, key)
		if err != nil {
			return false, err
		}
		guards, err := change(&r.Value)
		if err != nil {
			return false, err
		}
		return kv.Put(ctx, key, &r.Value, append(guards, r.Unchanged())...)
	})
}

// maxVerifyTurns bounds the turns that are kept. The one that was used least recently starts over.
const maxVerifyTurns = 2 * MaxSchedules

// verifyTurns says where each verification of a share goes on, the most recent first.
type verifyTurns struct {
	Turns []verifyTurn `json:"turns"`
}

type verifyTurn struct {
	Of   string `json:"of"` // stands for a destination and a choice of volumes
	Next int    `json:"next"`
}

// VerifyTurn returns what SetVerifyTurn has stored, or 0.
func (ss *ScheduleStore) VerifyTurn(ctx context.Context, of string) (int, error) {
	r, err := store.GetOrEmpty[verifyTurns](ctx, ss.kv, store.VerifyTurnsKey)
	if i := slices.IndexFunc(r.Value.Turns, func(t verifyTurn) bool { return t.Of == of }); i >= 0 {
		return r.Value.Turns[i].Next, nil
	}
	return 0, err
}

// SetVerifyTurn stores where the next verification of a share goes on.
func (ss *ScheduleStore) SetVerifyTurn(ctx context.Context, of string, next int) error {
	return updateOrCreate(ctx, ss.kv, store.VerifyTurnsKey, func(all *verifyTurns) ([]clientv3.Cmp, error) {
		others := slices.DeleteFunc(all.Turns, func(t verifyTurn) bool { return t.Of == of })
		all.Turns = append([]verifyTurn{{of, next}}, others[:min(len(others), maxVerifyTurns-1)]...)
		return nil, nil
	})
}
