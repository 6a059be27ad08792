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
	"lunar/datapath/protocol"
)

func (b *activeBackup) captureSetup(
	ctx context.Context, parts setup.Parts, chosen func(path string) bool,
) (*setup.Description, error) {
	return b.svc.deps.Setups.CaptureFor(ctx, b.v.ID, parts, chosen)
}

// addDeparted adds the disks with copies in the run's folder that have moved to other volumes. Without that a
// restore would take them for deleted.
func (b *activeBackup) addDeparted(
	ctx context.Context, d *setup.Description, parts setup.Parts, w *archive.Writer, prefix string,
) error {
	schedules, err := b.svc.deps.DB.ScheduleStore().List(ctx)
	if err != nil {
		return err
	}
	elsewhere := func(volumeID string) string {
		used := map[string]string{}
		if v := b.svc.deps.Volumes.ByID(volumeID); v != nil {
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
	describe := func(disk *setup.LiveDisk) setup.DepartedDisk {
		var proven bool
		var err error
		if disk.ID != 0 { // without an ID, its volume did not answer
			proven, err = b.svc.wasBackedUpOn(ctx, disk, b.v.ID)
		}
		return setup.DepartedDisk{NAA: disk.NAA, Serial: disk.Serial, Now: disk.Name(),
			BackedUpTo: elsewhere(disk.VolumeID), Unproven: !proven, ProofUnread: err != nil}
	}
	return searchMissing(ctx, w, b.v.ID, d, func(missing map[string]bool) error {
		return b.svc.deps.Setups.AddDeparted(ctx, d, b.v.ID, missing, parts, describe)
	})
}

// searchMissing calls search with the NAAs of the disks that have copies in a volume's folder, and that its
// description lacks. A disk that an earlier run has found deleted is not among them, so it is searched for only once.
//
// Of the disks that search leaves in d.Unlocated, it keeps those that were absent before, and those that have vanished
// while a volume became unreadable. A move needs its destination online, so the others count as deleted. Otherwise an
// image that is made anew each night would keep a copy for each night that any volume is offline. A partly read volume
// does cause that growth, because a disk can move there at any time.
func searchMissing(
	ctx context.Context, w *archive.Writer, volumeID string, d *setup.Description, search func(map[string]bool) error,
) error {
	index, missing := w.Disks(ctx, readIdentities), map[string]bool{}
	data, _ := w.NewestSetup(ctx) // without it, all disks are searched for
	previous := decodeOrEmpty(data)
	present, known := disksIn(d, index, volumeID), disksIn(previous, index, volumeID)
	for _, naa := range index.Identities() {
		if !present[naa] && (known[naa] || !previous.Searched) {
			missing[naa] = true
		}
	}
	if err := search(missing); err != nil {
		return err
	}
	keepProofs(d, previous.Departed)
	wasAbsent := previous.Absent()
	newlyUnread := slices.ContainsFunc(d.Unread, func(v string) bool { return !previous.WasOffline(v) })
	d.Unlocated = slices.DeleteFunc(d.Unlocated, func(naa string) bool {
		mayHaveMoved := newlyUnread && (known[naa] || previous.Version == 0)
		return !wasAbsent[naa] && !mayHaveMoved
	})
	return nil
}

// keepProofs lets a move stay proven while the disk's new volume, or the proof on it, cannot be read.
func keepProofs(d *setup.Description, before []setup.DepartedDisk) {
	proven := map[[2]string]bool{}
	for _, disk := range before {
		proven[[2]string{disk.NAA, disk.Now}] = !disk.Unproven
	}
	for i := range d.Departed {
		disk := &d.Departed[i]
		if volume, _, _ := strings.Cut(disk.Now, "/"); disk.ProofUnread || slices.Contains(d.Unread, volume) {
			disk.Unproven = disk.Unproven && !proven[[2]string{disk.NAA, disk.Now}]
		}
	}
}

// writeSetup adds the volume's setup to a pending point. It returns the setup, or nil if an interrupted run has
// written one that cannot be read. For a continued point it gives l the files that had the paths at that time.
func (r *backupRun) writeSetup(
	ctx context.Context, p *archive.Point, l volumeListing,
) (d *setup.Description, err error) {
	data, _ := r.writer.SetupOf(ctx, p) // AddSetup replaces a damaged setup
	if stored, invalid := setup.Decode(data); invalid == nil {
		for _, im := range stored.Images {
			if im.ID != 0 {
				l.liveIDs[im.Path] = im.ID
			}
		}
		p.HasSetup = true
		return stored, nil
	}
	err = r.writer.AddSetup(ctx, p, func() (_ []byte, err error) {
		if d, err = r.describeSetup(ctx, l.imagesOf(p.Snapshot)); err != nil {
			return nil, err
		}
		return d.Encode()
	})
	return d, err
}

// describeSetup returns the setup for a point of those images, with secrets only if nobody can read them there.
func (r *backupRun) describeSetup(ctx context.Context, saved []protocol.Snapshot) (*setup.Description, error) {
	parts, inPoint := setup.AllButSecrets|setup.NewIdentities, map[string]bool{}
	if r.writer.Encrypted() {
		parts |= setup.Secrets
	}
	for _, s := range saved {
		inPoint[s.Path] = true
	}
	d, err := r.source.captureSetup(ctx, parts, func(path string) bool { return inPoint[path] })
	if err == nil {
		err = r.source.addDeparted(ctx, d, parts, r.writer, r.snapshotPrefix())
	}
	if err != nil {
		return nil, err
	}
	r.writer.NoteAbsent(d.Absent(), d.Unlocated)
	for i := range d.Images {
		im := &d.Images[i]
		if r.instant != nil {
			im.EarlierVolumes = r.instant.earlierVolumes[im.Path]
		}
		im.Path = archive.StoredPath(im.Path)
	}
	r.markEncrypted(d.Schedules)
	return d, nil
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
