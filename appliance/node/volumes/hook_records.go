package volumes

import (
	"context"
	"strings"

	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
)

// UpdateHooks changes the hooks in a volume's record, in the database and here.
func (tbl *Table) UpdateHooks(ctx context.Context, volume string, change func(*records.Volume) error) error {
	v, err := tbl.ByName(volume)
	if err != nil {
		return err
	}
	record, err := tbl.db.UpdateVolume(ctx, v.ID, change)
	if err != nil {
		return operation.APIError(err)
	}
	v.SetRecord(record)
	return nil
}

// MoveHooks moves the hooks of a renamed image, or of the images in a renamed folder. If to is "",
// it deletes them. err is the result of the rename or deletion: if set, it is returned and nothing
// moves. A failure to update the hooks is only logged.
func (tbl *Table) MoveHooks(ctx context.Context, v *Volume, from, to string, err error) error {
	if err != nil {
		return err
	}
	record := v.Record()
	var all []string
	for path := range record.Hooks {
		if path == from || strings.HasPrefix(path, from+"/") {
			all = append(all, path)
		}
	}
	if len(all) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), operation.DatabaseTimeout)
	defer cancel()
	if err := tbl.UpdateHooks(ctx, record.Name, func(v *records.Volume) error {
		for _, path := range all {
			if to == "" {
				v.MoveHook(path, "")
			} else {
				v.MoveHook(path, to+strings.TrimPrefix(path, from))
			}
		}
		return nil
	}); err != nil {
		tbl.log.Warn("the hook of an image stays where the image was", "volume", record.Name, "image", from, "error", err)
	}
	return nil
}
