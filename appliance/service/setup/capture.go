package setup

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/cluster"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/events"
	"lunar/appliance/node/export"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/images"
	"lunar/datapath/coordinator"
	"lunar/datapath/protocol"
)

// Deps holds the arguments of NewService.
type Deps struct {
	DB      *cluster.DB
	Events  *events.Recorder
	Volumes *volumes.Table
	Targets export.SetupAccess
	Require func(ctx context.Context, feature string) error // refuses a feature that a node lacks
}

// Service captures, plans and applies setups. Only Disks and Targets need the volume to be online, and
// Apply takes the change lock for Targets.
type Service struct{ deps Deps }

// NewService returns a Service. It starts no goroutine.
func NewService(d Deps) *Service { return &Service{d} }

// Capture describes those parts of a volume's setup. Hooks and schedules that wait are part of it. The
// targets of attached images are not: their hosts attach again.
func (svc *Service) Capture(ctx context.Context, volumeID string, parts Parts) (*Description, error) {
	return svc.CaptureFor(ctx, volumeID, parts, func(string) bool { return true })
}

// CaptureFor is Capture for a caller that copies only the chosen images. It saves a call to the coordinator for
// each other image that is not mapped, whose identity it leaves unread.
func (svc *Service) CaptureFor(
	ctx context.Context, volumeID string, parts Parts, chosen func(path string) bool,
) (*Description, error) {
	record, err := svc.deps.DB.Volume(ctx, volumeID)
	if err != nil {
		return nil, operation.APIError(err)
	}
	d := &Description{Version: formatVersion}
	if parts&Settings != 0 {
		d.VolumeSettings = record.VolumeSettings
		d.Limits = record.OwnIOLimits()
	}
	for _, path := range slices.Sorted(maps.Keys(record.Images)) {
		if parts&Settings != 0 && record.ImageSettings(path).BackupExempt {
			d.BackupExempt = append(d.BackupExempt, path)
		}
	}
	if parts&Disks != 0 {
		err = svc.captureDisks(ctx, d, &record, parts, chosen)
	}
	if err == nil && parts&Targets != 0 {
		err = svc.captureForwards(ctx, d, volumeID)
	}
	if err == nil {
		err = svc.captureTasks(ctx, d, &record, parts)
	}
	return d, operation.APIError(err)
}

func (svc *Service) captureTasks(ctx context.Context, d *Description, v *records.Volume, parts Parts) error {
	// What waits is read first: an approval adds a schedule before it forgets it there.
	waiting, err := svc.deps.DB.WaitingStore().Get(ctx, v.ID)
	if err != nil {
		return err
	}
	if parts&Hooks != 0 {
		d.Hooks = map[string]records.Hook{}
		for path, s := range v.Images {
			if s.HasHook() {
				d.Hooks[path] = s.Hook
			}
		}
		for _, path := range slices.Sorted(maps.Keys(waiting.Hooks)) {
			if _, set := d.Hooks[path]; !set && len(d.Hooks) < records.MaxImageSettings {
				d.Hooks[path] = waiting.Hooks[path]
			}
		}
	}
	if parts&Schedules == 0 {
		return nil
	}
	all, err := svc.deps.DB.ScheduleStore().List(ctx)
	all = slices.DeleteFunc(all, func(s records.Schedule) bool { return s.VolumeID != v.ID })
	for _, s := range append(all, waiting.Schedules...) {
		if !slices.ContainsFunc(d.Schedules, named(s.Name)) && len(d.Schedules) < records.MaxSchedules {
			d.Schedules = append(d.Schedules, definitionOf(s))
		}
	}
	return err
}

func named(name string) func(records.Schedule) bool {
	return func(s records.Schedule) bool { return s.Name == name }
}

func (svc *Service) captureDisks(
	ctx context.Context, d *Description, v *records.Volume, parts Parts, chosen func(string) bool,
) error {
	var files []protocol.Stat
	thick := map[string]bool{}
	err := svc.deps.Volumes.With(v.Name, func(_ *volumes.Volume, att *volumes.Attachment) (err error) {
		d.SectorSize = sectorSize(att)
		files, err = att.IO.List(ctx)
		for _, f := range files {
			thick[f.Path], _ = images.IsThick(ctx, att, f) // one unreadable mark is not worth the whole setup
		}
		return err
	})
	if err != nil {
		return err
	}
	targets, err := svc.deps.DB.Targets(ctx)
	if err != nil {
		return err
	}
	for i := range targets {
		t := &targets[i]
		var luns []LUN
		for _, l := range t.LUNs {
			if l.VolumeID == v.ID {
				luns = append(luns, LUN{l.Number, l.Path})
			}
		}
		if parts&Targets != 0 && len(luns) > 0 && !export.IsAttachment(t.Name) {
			d.Targets = append(d.Targets, svc.describeTarget(t, luns, parts))
		}
	}
	read := func(path string) (records.DiskID, error) {
		return svc.storedIdentity(ctx, v.Name, path, parts&NewIdentities != 0)
	}
	d.Images, err = describeImages(files, mappedOn(targets, v.ID), imageChoice{read: read, chosen: chosen})
	for i := range d.Images {
		d.Images[i].Thick = thick[d.Images[i].Path]
	}
	return err
}

// imageChoice says which identities are read from the images that are not mapped.
type imageChoice struct {
	read    func(path string) (records.DiskID, error)
	chosen  func(path string) bool // nil: all
	partial bool                   // an identity that cannot be read stays unread, and the list comes with the error
}

// storedIdentity returns an image's identity. With identify, an image without an identity gets one, unless it cannot
// store it, as on a full volume.
func (svc *Service) storedIdentity(ctx context.Context, volume, path string, identify bool) (records.DiskID, error) {
	id, err := svc.deps.Targets.StoredDiskID(ctx, volume, path)
	if err != nil || id.NAA != "" || !identify || !svc.lacksIdentity(ctx, volume, path) {
		return id, err
	}
	_ = svc.deps.Targets.StoreDiskID(ctx, volume, path, records.NewDiskID())
	return svc.deps.Targets.StoredDiskID(ctx, volume, path) // a concurrent backup or map may have stored another
}

// lacksIdentity reports whether a new identity would overwrite none. An image on a copy of a volume has an identity
// that is hidden while the original is attached.
func (svc *Service) lacksIdentity(ctx context.Context, volume, path string) (lacks bool) {
	_ = svc.deps.Volumes.With(volume, func(_ *volumes.Volume, att *volumes.Attachment) error {
		f, err := att.IO.File(ctx, path)
		if err != nil {
			return err
		}
		value, err := att.IO.Attribute(ctx, path, coordinator.DiskAttribute)
		lacks = errors.Is(err, unix.ENODATA) ||
			err == nil && !strings.HasPrefix(string(value), coordinator.DiskPrefix(f.ID))
		return err
	})
	return lacks
}

// describeImages also lists a mapped image that the volume lacks, as in the middle of its restore.
func describeImages(
	files []protocol.Stat, mapped map[string]records.DiskID, choice imageChoice,
) (all []Image, failure error) {
	mapped = maps.Clone(mapped)
	for _, f := range slices.DeleteFunc(files, func(f protocol.Stat) bool { return images.IsReserved(f.Path) }) {
		id, known := mapped[f.Path]
		delete(mapped, f.Path)
		if !known && !f.Unreadable() && (choice.chosen == nil || choice.chosen(f.Path)) {
			switch stored, err := choice.read(f.Path); {
			case err == nil:
				id, known = stored, true
			case api.CodeOf(err) == api.NotFound:
				continue // it was deleted meanwhile
			case choice.partial:
				failure = err
			default:
				return nil, err
			}
		}
		all = append(all, Image{Path: f.Path, ID: uint64(f.ID), NAA: id.NAA, Serial: id.Serial, IdentityUnread: !known})
	}
	for path, id := range mapped {
		if _, _, snapshot := protocol.CutSnapshotPath(path); !snapshot {
			all = append(all, Image{Path: path, NAA: id.NAA, Serial: id.Serial})
		}
	}
	slices.SortFunc(all, func(a, b Image) int { return cmp.Compare(a.Path, b.Path) })
	return all, failure
}

func sectorSize(att *volumes.Attachment) int { return max(512, att.Device.LogicalBlock) }

func (svc *Service) describeTarget(t *records.Target, luns []LUN, parts Parts) Target {
	out := Target{Name: t.Name, LUNs: luns, Restricted: t.Restricted, Allow: t.Allow, Nodes: t.Nodes}
	out.AllowAll = t.AllowAll
	out.Reused = t.Reused
	for _, u := range t.UsedNumbers() {
		if !slices.ContainsFunc(luns, func(l LUN) bool { return l.Number == u.Number }) {
			out.OtherNumbers = append(out.OtherNumbers, u)
		}
	}
	if t.CHAP != nil {
		out.CHAP = &CHAP{User: t.CHAP.User, MutualUser: t.CHAP.MutualUser}
		if parts&Secrets != 0 {
			out.CHAP.Secret, out.CHAP.MutualSecret = svc.deps.Targets.Secrets(t)
		}
	}
	return out
}
