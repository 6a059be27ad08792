package schedule

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/cespare/xxhash/v2"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/backup/destination"
)

// imageAge is the age of an image's newest good copy at a schedule's destination.
type imageAge struct {
	since int64 // in seconds since 1970; without a copy, since when it waits for one, or 0 if it has lost it
	saved bool
}

// ageTable is a records.BackupAges in the form for work.
type ageTable struct {
	listed, seen int64
	images       map[int64]imageAge // by imageKey
	others       imageAge           // of an image that is not among them: it is newer than the last listing
}

// imageKey stands for a path in a catalog's form.
func imageKey(stored string) int64 { return int64(xxhash.Sum64String(stored) >> 16) }

// ageTableOf reads a record, which is zero if there is none. A successful run that the record lacks, such
// as one on a node of an older release, has saved all images.
func ageTableOf(s *records.Schedule, r *records.BackupAges) *ageTable {
	t := &ageTable{listed: r.Listed, seen: r.Seen, images: map[int64]imageAge{}}
	t.others.since = cmp.Or(r.Listed, s.Cursor.Unix())
	if ok := s.LastOK.Unix(); !s.LastOK.IsZero() && ok > r.Seen {
		t.listed, t.others = max(r.Listed, ok), imageAge{ok, true}
	}
	for _, g := range r.Groups {
		for _, key := range g.Images {
			if t.images[key] = (imageAge{g.Since, g.Saved}); t.others.saved && g.Since < t.others.since {
				t.images[key] = t.others
			}
		}
	}
	return t
}

func (t *ageTable) of(path string) imageAge {
	if age, known := t.images[imageKey(archive.StoredPath(path))]; known {
		return age
	}
	return t.others
}

// setImages makes the table have those images and no others.
func (t *ageTable) setImages(paths []string, listed int64) {
	images := map[int64]imageAge{}
	for _, path := range paths {
		images[imageKey(archive.StoredPath(path))] = t.of(path)
	}
	t.images, t.listed = images, listed
	t.caughtUp()
}

// caughtUp notes that the table has all images of the successful run that its record lacked.
func (t *ageTable) caughtUp() {
	if t.others.saved {
		t.seen = max(t.seen, t.others.since)
	}
}

// observe takes the ages from all of the volume's points at the destination.
func (t *ageTable) observe(points []api.BackupPoint) {
	t.caughtUp()
	newest := map[int64]imageAge{}
	for _, p := range points {
		for _, file := range p.Images {
			_, path, _ := strings.Cut(file.Image, "/")
			age := newest[imageKey(path)]
			if !file.Damaged {
				age = imageAge{max(age.since, p.Taken.Unix()), true}
			}
			newest[imageKey(path)] = age
		}
	}
	for key, age := range t.images {
		if _, copied := newest[key]; !copied && age.saved {
			t.images[key] = imageAge{}
		}
	}
	for key, age := range newest {
		// An old copy of a path that the last listing lacks is of an image that is gone.
		if _, known := t.images[key]; known || t.others.saved || t.listed == 0 || age.since > t.listed {
			t.images[key] = age
		}
	}
}

// record returns the stored form. Of too many images it has those with the oldest copies.
func (t *ageTable) record() records.BackupAges {
	r := records.BackupAges{Listed: cmp.Or(t.listed, t.others.since), Seen: t.seen}
	keys := slices.SortedFunc(maps.Keys(t.images), func(a, b int64) int {
		return cmp.Or(cmp.Compare(t.images[a].since, t.images[b].since), cmp.Compare(a, b))
	})
	groups := map[imageAge]int{}
	for _, key := range keys[:min(len(keys), records.MaxAgedImages)] {
		age := t.images[key]
		if _, known := groups[age]; !known {
			groups[age] = len(r.Groups)
			r.Groups = append(r.Groups, records.AgeGroup{Since: age.since, Saved: age.saved})
		}
		r.Groups[groups[age]].Images = append(r.Groups[groups[age]].Images, key)
	}
	return r
}

// changeAges changes the ages of a schedule. A failure is only logged: the next run makes up for it.
func changeAges(ctx context.Context, d *Deps, s *records.Schedule, change func(*ageTable)) {
	err := d.Store.UpdateBackupAges(ctx, s, func(r *records.BackupAges) {
		t := ageTableOf(s, r)
		change(t)
		*r = t.record()
	})
	if err != nil && ctx.Err() == nil {
		d.Log.Warn("the ages of the backups are not recorded", "schedule", s.Name, "error", err)
	}
}

// recordAges notes which images an attempt of a backup has found, and what the destination has afterwards.
func (a *taskAttempt) recordAges(ctx context.Context) {
	var points []api.BackupPoint
	if len(a.written.names) > 0 {
		points, _ = a.deps.Backups.VolumePoints(ctx, a.s.To, a.s.EnvFile, a.s.VolumeID) // LastOK may stand in
	}
	changeAges(ctx, a.deps, a.s, func(t *ageTable) {
		if a.listed != nil {
			t.setImages(a.listed, a.s.Current.Started.Unix())
		}
		if len(points) > 0 {
			t.observe(points)
			t.seen = a.s.Current.Started.Unix()
		}
	})
}

// PointsSeen tells the backup schedules of a volume what their destination has, after something other than
// their runs has changed or checked it.
func (svc *Service) PointsSeen(ctx context.Context, volumeID string, at destination.Options, all []api.BackupPoint) {
	schedules, err := svc.deps.Store.List(ctx)
	if err != nil {
		svc.deps.Log.Warn("the ages of the backups are not recorded", "error", err)
	}
	for i := range schedules {
		s := &schedules[i]
		to := destination.Options{Location: s.To, EnvFile: s.EnvFile}
		if s.Task == api.TaskBackup && s.VolumeID == volumeID && to.Identity() == at.Identity() {
			changeAges(ctx, &svc.deps, s, func(t *ageTable) { t.observe(all) })
		}
	}
}
