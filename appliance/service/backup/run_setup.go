package backup

import (
	"context"
	"slices"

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

// writeSetup adds the volume's setup to a pending point, with secrets only if nobody can read them there.
func (r *backupRun) writeSetup(ctx context.Context, p *archive.Point, l volumeListing) error {
	parts, inPoint := setup.AllButSecrets, map[string]bool{}
	if r.writer.Encrypted() {
		parts |= setup.Secrets
	}
	for _, s := range l.imagesOf(p.Snapshot) {
		inPoint[s.Path] = true
	}
	return r.writer.AddSetup(ctx, p, func() ([]byte, error) {
		d, err := r.source.captureSetup(ctx, parts, func(path string) bool { return inPoint[path] })
		if err != nil {
			return nil, err
		}
		for i := range d.Images {
			d.Images[i].Path = archive.StoredPath(d.Images[i].Path)
		}
		r.markEncrypted(d.Schedules)
		return d.Encode()
	})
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
