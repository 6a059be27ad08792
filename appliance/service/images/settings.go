package images

import (
	"context"
	"fmt"

	"lunar/appliance/cluster/records"
	"lunar/appliance/node/events"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
)

// VolumeRecords is the part of the cluster's database that a SettingsStore uses.
type VolumeRecords interface {
	Volume(ctx context.Context, id string) (records.Volume, error)
	UpdateVolume(ctx context.Context, id string, change func(*records.Volume) error) (records.Volume, error)
}

// SettingsStore reads and writes records.ImageSettings. It needs no access to the volume's disk.
type SettingsStore struct {
	db     VolumeRecords
	events *events.Recorder
}

// NewSettingsStore returns a SettingsStore.
func NewSettingsStore(db VolumeRecords, recorder *events.Recorder) *SettingsStore {
	return &SettingsStore{db: db, events: recorder}
}

// Get returns the settings of the image at path, as the database has them.
func (st *SettingsStore) Get(ctx context.Context, v *volumes.Volume, path string) (records.ImageSettings, error) {
	record, err := st.db.Volume(ctx, v.ID)
	return record.ImageSettings(path), operation.APIError(err)
}

// Change changes the settings of the image at path; change may run several times.
func (st *SettingsStore) Change(
	ctx context.Context, v *volumes.Volume, path string, change func(*records.ImageSettings),
) error {
	return st.update(ctx, v, func(record *records.Volume) error { return record.ChangeImageSettings(path, change) })
}

// Renamed moves the settings. It is one of the Followers.
func (st *SettingsStore) Renamed(ctx context.Context, r Rename) {
	record := r.Volume.Record()
	if !r.ByProgram {
		record = st.latestRecord(ctx, r.Volume)
	}
	if !record.HasSettingsIn(r.From) {
		return
	}
	err := st.update(ctx, r.Volume, func(v *records.Volume) error { v.RenameImageSettings(r.From, r.To); return nil })
	if err == nil {
		return
	}
	text := fmt.Sprintf("%s/%s is now %s, but hooks and QoS limits may still refer to the old name: %v",
		record.Name, r.From, r.To, err)
	st.events.RecordAsync(ctx, records.Event{Kind: "image.hook", Volume: record.Name, Text: text})
}

// latestRecord prefers the database to this node's copy, which may lack what another node has just set.
func (st *SettingsStore) latestRecord(ctx context.Context, v *volumes.Volume) records.Volume {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), operation.RecordTimeout)
	defer cancel()
	if record, err := st.db.Volume(ctx, v.ID); err == nil {
		return record
	}
	return v.Record()
}

// Deleted removes the settings after the deletion of an image. A failure loses nothing, and is only
// recorded as an event. Deleting files without settings does not call the database.
func (st *SettingsStore) Deleted(ctx context.Context, v *volumes.Volume, path string) {
	record := v.Record()
	if !record.HasSettingsIn(path) {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), operation.DatabaseTimeout)
	defer cancel()
	err := st.update(ctx, v, func(record *records.Volume) error { record.DeleteImageSettings(path); return nil })
	if err != nil {
		st.events.RecordAsync(ctx, records.Event{Kind: "image.hook", Volume: record.Name,
			Text: fmt.Sprintf("image %s/%s was deleted, but its hook or QoS limit may remain: %v",
				record.Name, path, err)})
	}
}

func (st *SettingsStore) update(ctx context.Context, v *volumes.Volume, change func(*records.Volume) error) error {
	record, err := st.db.UpdateVolume(ctx, v.ID, change)
	if err != nil {
		return operation.APIError(err)
	}
	v.SetRecord(record)
	return nil
}
