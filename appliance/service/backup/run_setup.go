package backup

import (
	"context"
	"maps"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/setup"
)

func (b *activeBackup) captureSetup(
	ctx context.Context, parts setup.Parts, chosen func(path string) bool,
) (*setup.Description, error) {
	return b.svc.setups.CaptureFor(ctx, b.v.ID, parts, chosen)
}

// addDeparted adds the disks with copies in the run's folder that have moved to other volumes. Without that a
// restore would take them for deleted.
func (b *activeBackup) addDeparted(
	ctx context.Context, d *setup.Description, parts setup.Parts, w *archive.Writer, prefix string,
) error {
	schedules, err := b.svc.db.ScheduleStore().List(ctx)
	if err != nil {
		return err
	}
	elsewhere := func(volumeID string) string {
		used := map[string]string{}
		if v := b.svc.volumes.ByID(volumeID); v != nil {
			maps.Copy(used, v.Record().Destinations)
		}
		for i := range schedules {
			if s := &schedules[i]; s.Task == api.TaskBackup && s.VolumeID == volumeID && !s.Paused {
				used[SnapshotPrefix(s.To, s.EnvFile)] = s.To
			}
		}
		if used[prefix] != "" {
			return ""
		}
		return strings.Join(slices.Sorted(maps.Values(used)), " and ")
	}
	return b.svc.setups.AddDeparted(ctx, d, b.v.ID, w.Disks(ctx, readIdentities).Identities(), parts, elsewhere)
}

// writeSetup adds the volume's setup to a pending point, with secrets only if nobody can read them there.
// It returns the setup, or nil if an interrupted run has written it.
func (r *backupRun) writeSetup(
	ctx context.Context, p *archive.Point, l volumeListing,
) (d *setup.Description, err error) {
	parts, inPoint := setup.AllButSecrets|setup.NewIdentities, map[string]bool{}
	if r.writer.Encrypted() {
		parts |= setup.Secrets
	}
	for _, s := range l.imagesOf(p.Snapshot) {
		inPoint[s.Path] = true
	}
	err = r.writer.AddSetup(ctx, p, func() (_ []byte, err error) {
		d, err = r.source.captureSetup(ctx, parts, func(path string) bool { return inPoint[path] })
		if err == nil {
			err = r.source.addDeparted(ctx, d, parts, r.writer, r.snapshotPrefix())
		}
		if err != nil {
			return nil, err
		}
		for i := range d.Images {
			d.Images[i].Path = archive.StoredPath(d.Images[i].Path)
		}
		r.markEncrypted(d.Schedules)
		return d.Encode()
	})
	return d, err
}

// markEncrypted sets Encrypt in the schedules that encrypt only because the run's folder does. After a restore
// they write into a new one.
func (r *backupRun) markEncrypted(schedules []records.Schedule) {
	if !r.writer.Encrypted() || r.options.Compresses() { // restic does both by itself
		return
	}
	for i := range schedules {
		if s := &schedules[i]; s.Task == api.TaskBackup && SnapshotPrefix(s.To, s.EnvFile) == r.snapshotPrefix() {
			s.Encrypt = true
		}
	}
}

// noteLostSetup makes the run incomplete if its own point lacks the setup. The images are saved anyway.
func (r *backupRun) noteLostSetup(p *archive.Point, err error) {
	r.warn("the setup is left out of point "+p.Name, err)
	name := "the setup of " + r.v.Name()
	r.result.LeftOut = slices.DeleteFunc(r.result.LeftOut, func(s string) bool { return s == name }) // of a first try
	if err != nil && p.Snapshot == r.record.Snapshot {
		r.result.LeftOut = append(r.result.LeftOut, name)
	}
}
