package backup

import (
	"context"
	"maps"
	"slices"
	"strings"

	"lunar/appliance/cluster/records"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/snapshot"
	"lunar/datapath/protocol"
)

// SnapshotPrefix returns how the names of the snapshots begin that runs to a destination take.
func SnapshotPrefix(location, envFile string) string {
	o := destination.Options{Location: location, EnvFile: envFile}
	return snapshot.TemporaryPrefix + "to-" + shortHash(o.Identity()) + "-"
}

// recordDestination notes in the volume's record for which destination the run's snapshots are, since
// their names have only its hash. It forgets the destinations that have no snapshot any more.
func (r *backupRun) recordDestination(ctx context.Context) error {
	prefix := r.snapshotPrefix()
	if r.v.Record().Destinations[prefix] != "" {
		return nil
	}
	kept, err := r.snapshots(ctx, protocol.BackupSnapshots.Owns)
	if err != nil {
		return err
	}
	_, err = r.svc.deps.DB.UpdateVolume(ctx, r.v.ID, func(v *records.Volume) error {
		known := map[string]string{prefix: r.order.To}
		maps.Copy(known, v.Destinations)
		maps.DeleteFunc(known, func(prefix, _ string) bool {
			return !slices.ContainsFunc(kept, func(s protocol.Snapshot) bool { return strings.HasPrefix(s.Name, prefix) })
		})
		v.Destinations = known
		return nil
	})
	return err
}

// encryptAsScheduled makes the run encrypt if a schedule of its volume and destination does. A plain run into
// a new folder would expose the images, and keep that schedule out for good.
func (r *backupRun) encryptAsScheduled(ctx context.Context) error {
	all, err := r.svc.deps.DB.ScheduleStore().List(ctx)
	r.options.Encrypt = r.options.Encrypt || slices.ContainsFunc(all, func(s records.Schedule) bool {
		return s.VolumeID == r.v.ID && encryptsTo(&s, r.options)
	})
	return err
}

// encryptWithPassphrase makes the run encrypt if its destination has a passphrase.
func (r *backupRun) encryptWithPassphrase(ctx context.Context) error {
	err := r.options.LoadPassphrase(ctx)
	r.options.Encrypt = r.options.Encrypt || r.options.HasPassphrase()
	return err
}
