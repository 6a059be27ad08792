package snapshot

import (
	"context"
	"fmt"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/terminal"
	"lunar/appliance/node/events"
	"lunar/appliance/node/export"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/images"
	"lunar/datapath/protocol"
)

// Deps holds the arguments of NewService.
type Deps struct {
	Events  *events.Recorder
	Volumes *volumes.Table
	Holds   *volumes.Holds
	Exports *export.Table
	Images  *images.Service
	Hooks   *HookService
}

// Service answers the API's calls about snapshots.
type Service struct {
	deps Deps

	untrusted images.Findings[protocol.Snapshot]
}

// NewService returns a Service. It starts no goroutine.
func NewService(d Deps) *Service {
	return &Service{deps: d}
}

// Snapshots serves GET /v1/snapshots. The list for all volumes skips those that are offline. It measures nothing if
// brief is set, and all if exact is set.
func (svc *Service) Snapshots(ctx context.Context, volume string, brief, exact bool) ([]api.Snapshot, error) {
	if brief && exact {
		return nil, api.Errorf(api.Invalid, "a list cannot be both brief and exact")
	}
	all, err := volumes.Collect(ctx, svc.deps.Volumes, volume, func(ctx context.Context, name string) ([]api.Snapshot, error) {
		return svc.snapshotsOn(ctx, name, brief, exact)
	})
	if err == nil && volume == "" && !api.TokenOf(ctx).Limited() {
		svc.findMovedImages(ctx, all)
	}
	return all, err
}

func (svc *Service) snapshotsOn(ctx context.Context, volume string, brief, exact bool) ([]api.Snapshot, error) {
	out := []api.Snapshot{}
	err := svc.deps.Volumes.With(volume, func(_ *volumes.Volume, att *volumes.Attachment) error {
		list := att.IO.Snapshots
		if brief {
			list = att.IO.SnapshotEntries
		} else if exact {
			list = att.IO.ExactSnapshots
		}
		all, err := list(ctx)
		for _, s := range all {
			if protocol.OwnerOf(s.Name).Hidden {
				continue // its replica shows it as a point
			}
			if brief && !s.Unfinished {
				s.SetUnmeasured()
			}
			out = append(out, describe(volume, s))
		}
		return err
	})
	return out, err
}

func describe(volume string, s protocol.Snapshot) api.Snapshot {
	out := api.Snapshot{Volume: volume, Path: s.Path, Name: s.Name, Size: s.Size, Exclusive: s.Exclusive,
		Taken: time.Unix(0, s.Taken).UTC(), HoldNS: s.Hold, Unfinished: s.Unfinished, Stalled: s.Stalled,
		Unmeasured: s.Unmeasured, LastExclusive: s.LastExclusive, CopyBeforeWrite: s.CopyBeforeWrite, Damaged: s.Damaged,
		Unverified: s.Unverified, Unreadable: s.Unexamined}
	if s.LastMeasured != 0 {
		out.LastMeasured = time.Unix(0, s.LastMeasured).UTC()
	}
	return out
}

// CreateSnapshot serves POST /v1/snapshots.
func (svc *Service) CreateSnapshot(ctx context.Context, r api.CreateSnapshot) (api.SnapshotSet, error) {
	volume, paths, err := ImagesOfOneVolume(r.Images)
	if err != nil {
		return api.SnapshotSet{}, err
	}
	if err := checkImageList(volume, paths); err != nil { // before any hook runs
		return api.SnapshotSet{}, err
	}
	out := api.SnapshotSet{Volume: volume, Name: r.Name, Images: r.Images}
	if out.Name == "" {
		out.Name = time.Now().UTC().Format("20060102-150405.000")
	}
	if err := CheckName(out.Name); err != nil {
		return out, err
	}
	err = svc.deps.Volumes.With(volume, func(v *volumes.Volume, att *volumes.Attachment) (err error) {
		taken, err := svc.deps.Hooks.TakeGroup(ctx, v, att, Group{out.Name, paths, paths, r.NoHooks})
		out.HoldNS = int64(taken.Hold)
		out.Hooks, out.Warnings = taken.Hooks, taken.Warnings
		return err
	})
	if err != nil {
		return api.SnapshotSet{}, err
	}
	svc.deps.Events.Record(ctx, records.Event{Kind: "snapshot.create", Volume: volume,
		Text: fmt.Sprintf("snapshot %s of %s was taken, I/O was held for %v",
			out.Name, strings.Join(r.Images, ", "), time.Duration(out.HoldNS).Round(time.Microsecond))})
	if r.Wait {
		return out, svc.awaitNew(ctx, volume, out.Name)
	}
	out.Unfinished = !svc.isFinished(ctx, volume, out.Name)
	return out, nil
}

// DeleteSnapshot serves DELETE /v1/snapshots/{volume}/{name}. An empty path means all of the snapshot.
func (svc *Service) DeleteSnapshot(ctx context.Context, volume, path, name string, force bool) error {
	if err := checkNameSyntax(name); err != nil {
		return err
	}
	what := volume + "/" + path + "@" + name
	if path == "" {
		what = volume + "@" + name
	}
	// The name alone decides, so that a snapshot stays protected after its schedule is deleted.
	if api.TokenOf(ctx) != nil && (api.IsScheduledSnapshot(name) || protocol.OwnerOf(name).Base) {
		return api.Errorf(api.Forbidden, "no token may delete %s, a snapshot of a schedule, backup or replica", what).
			WithHint("run lunarctl as root on a node").WithReason(api.NeedsRoot)
	}
	if protocol.OwnerOf(name).Hidden && !force {
		return api.Errorf(api.Refused, "snapshot %s is a part of a replica's point", what).
			WithForceHint(
				"lunarctl replica delete NAME --point POINT; --force deletes it anyway, and the point is lost")
	}
	if err := svc.deps.Exports.CheckSnapshotNotMapped(volume, name, path); err != nil {
		return err
	}
	err := svc.deps.Volumes.With(volume, func(v *volumes.Volume, att *volumes.Attachment) error {
		if err := svc.checkNoBackupUses(ctx, v, name); err != nil {
			return err
		}
		if !force {
			if err := checkNothingExclusive(ctx, att, what, name, path); err != nil {
				return err
			}
			if err := svc.checkNoBackupUses(ctx, v, name); err != nil { // that may have taken minutes
				return err
			}
		}
		return att.IO.DeleteSnapshot(ctx, name, path)
	})
	if err != nil {
		return err
	}
	svc.deps.Events.Record(ctx, records.Event{Kind: "snapshot.delete", Volume: volume, Text: fmt.Sprintf("snapshot %s was deleted", what)})
	return nil
}

func (svc *Service) checkNoBackupUses(ctx context.Context, v *volumes.Volume, snapshot string) error {
	for _, h := range svc.deps.Holds.CurrentBackups(ctx, v.ID) {
		if h.Backup.Uses(snapshot) {
			return BackupInProgress(v, h)
		}
	}
	return nil
}

// Revert serves POST /v1/snapshots/{volume}/{name}/revert.
func (svc *Service) Revert(ctx context.Context, volume, path, name string, force bool) (api.Image, error) {
	if path == "" {
		return api.Image{}, api.Errorf(api.Invalid, "no image was specified").
			WithHint("write it as VOLUME/PATH@SNAPSHOT")
	}
	if err := checkNameSyntax(name); err != nil {
		return api.Image{}, err
	}
	if protocol.OwnerOf(name).Hidden {
		return api.Image{}, api.Errorf(api.Invalid, "snapshot %s is a part of a replica's point", name).
			WithHint("to access its content: lunarctl replica test NAME --point POINT")
	}
	// It takes no change lock, which would be held for as long as the image has extents. If the image
	// is mapped meanwhile, on any node, the coordinator refuses to replace it.
	err := svc.deps.Images.WithImage(ctx, volume, path, func(v *volumes.Volume, att *volumes.Attachment) error {
		if err := svc.deps.Exports.CheckNotMapped(v, path); err != nil {
			return err
		}
		if !force {
			return api.Errorf(api.Refused, "image %s/%s would lose what was written since snapshot %s", volume, path, name).
				WithForceHint("--force reverts it anyway; to keep both: lunarctl image clone %s %s/NEWPATH",
					terminal.ShellWord(volume+"/"+path+"@"+name), volume)
		}
		return att.IO.Revert(ctx, name, path)
	})
	if err != nil {
		return api.Image{}, err
	}
	svc.deps.Events.Record(ctx, records.Event{Kind: "snapshot.revert", Volume: volume,
		Text: fmt.Sprintf("image %s/%s was reverted to snapshot %s", volume, path, name)})
	return svc.deps.Images.Image(ctx, volume, path)
}

// Diff serves GET /v1/snapshots/{volume}/diff.
func (svc *Service) Diff(ctx context.Context, volume, path, from, to string) (api.SnapshotDiff, error) {
	out := api.SnapshotDiff{Image: volume + "/" + path, From: from, To: to, Changed: []api.ByteRange{}}
	if err := checkNameSyntax(from, to); err != nil {
		return out, err
	}
	err := svc.deps.Volumes.With(volume, func(_ *volumes.Volume, att *volumes.Attachment) error {
		changed, err := att.IO.Diff(ctx, path, from, to)
		for _, r := range changed {
			out.Bytes += r.Len
			out.Changed = append(out.Changed, api.ByteRange{Offset: r.Off, Length: r.Len})
		}
		return err
	})
	return out, err
}

// BackupInProgress returns the error for a request that conflicts with the backup in h.
func BackupInProgress(v *volumes.Volume, h elections.VolumeHold) error {
	return api.Errorf(api.Busy, "volume %s is already being backed up: backup %s on node %s since %s",
		v.Name(), h.Backup.ID, h.Node, h.Since.Format(time.TimeOnly)).
		WithHint("wait for the backup to finish, or end it: lunarctl backup end %s", h.Backup.ID)
}
