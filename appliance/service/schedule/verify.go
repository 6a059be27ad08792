package schedule

import (
	"context"
	"fmt"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/internal/words"
)

// verify checks the volume's backups at the schedule's destination.
func (a *taskAttempt) verify(ctx context.Context) error {
	v, err := a.deps.Backups.VerifyBackup(ctx, api.VerifyBackup{Volume: a.volume, VolumeID: a.s.VolumeID,
		From: a.s.To, EnvFile: a.s.EnvFile, ReadPercent: a.s.ReadPercent, Bandwidth: a.s.Bandwidth, Report: true})
	if err != nil { // a destination that is gone or hangs needs a person, so the run is not merely postponed
		return api.Errorf(api.Failed, "%v", err)
	}
	for _, of := range v.Volumes {
		a.done = append(a.done, fmt.Sprintf("verified %s; read %d of %d files, %s",
			words.Count(of.Points, "point"), of.FilesRead, of.Files, api.RoundSize(of.Read)))
	}
	a.warnings = append(a.warnings, v.Warnings...)
	a.final = !slices.ContainsFunc(v.Faults, func(f api.BackupFault) bool { return !f.Damaged })
	return v.Err()
}
