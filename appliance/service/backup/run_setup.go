package backup

import (
	"context"
	"slices"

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
	snapshots := l.partsOf(p.Snapshot)
	for _, s := range l.snapshots {
		inPoint[s.Path] = inPoint[s.Path] || slices.Contains(snapshots, s.Name)
	}
	return r.writer.AddSetup(ctx, p, func() ([]byte, error) {
		d, err := r.source.captureSetup(ctx, parts, func(path string) bool { return inPoint[path] })
		if err != nil {
			return nil, err
		}
		for i := range d.Images {
			d.Images[i].Path = archive.StoredPath(d.Images[i].Path)
		}
		return d.Encode()
	})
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
