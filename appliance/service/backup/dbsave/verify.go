package dbsave

import (
	"context"
	"errors"
	"path"
	"slices"

	"lunar/appliance/api"
)

// Verify reads the newest file of each folder, or all files. No catalog has their lengths, so a listing
// proves nothing. Each file counts as a point.
func (dest Destination) Verify(
	ctx context.Context, all bool,
) (folders []api.VerifiedVolume, faults []api.BackupFault, _ error) {
	files, _, err := dest.list(ctx, "")
	if err != nil {
		return nil, nil, err
	}
	inconclusive := 0 // each may have waited for the timeout
	for _, f := range slices.Backward(files) {
		isNewest := len(folders) == 0 || folders[0].Folder != path.Dir(f.Name)
		if isNewest {
			folders = slices.Insert(folders, 0, api.VerifiedVolume{Folder: path.Dir(f.Name), Newest: f.taken})
		}
		sum := &folders[0]
		sum.Points, sum.Files, sum.Stored = sum.Points+1, sum.Files+1, sum.Stored+max(f.Size, 0)
		if !all && !isNewest || inconclusive >= maxChecked {
			continue
		}
		data, err := dest.read(ctx, f)
		if err != nil && dest.hasExpired(ctx, f) {
			continue
		} else if err != nil {
			data, err = dest.read(ctx, f)
		}
		if err == nil {
			sum.FilesRead, sum.Read = sum.FilesRead+1, sum.Read+max(f.Size, int64(len(data)))
			continue
		}
		fault := api.BackupFault{File: f.Name, Damaged: isDamage(err), Reason: err.Error()}
		if e, ok := errors.AsType[*api.Error](err); ok {
			fault.Reason = e.Message
		}
		if faults = append(faults, fault); !fault.Damaged {
			inconclusive++
		}
	}
	return folders, faults, context.Cause(ctx)
}

// hasExpired reports whether a file is gone, and a later one is there, as after a run beside the caller.
func (dest Destination) hasExpired(ctx context.Context, f savedFile) bool {
	now, _, err := dest.list(ctx, path.Dir(f.Name))
	return err == nil && len(now) > 0 && now[len(now)-1].number > f.number &&
		!slices.ContainsFunc(now, func(other savedFile) bool { return other.Entry == f.Entry })
}
