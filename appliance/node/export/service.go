package export

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/internal/words"
	"lunar/appliance/node/events"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/peers"
	"lunar/appliance/node/volumes"
	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
	"lunar/iscsi"
)

// Deps holds the arguments of NewService.
type Deps struct {
	DB       *cluster.DB
	Front    *iscsi.Server
	Changes  *operation.ChangeLock
	Events   *events.Recorder
	Volumes  *volumes.Table
	Exports  *Table
	Sessions *SessionList
	Peers    *peers.Client

	Advertised []string // iscsi.advertise
	Witness    bool     // the node only votes

	AttachmentNodes int // iscsi.attachment_nodes
}

// Service manages iSCSI targets and attachments: it changes the database, and then the Table.
type Service struct {
	deps Deps
}

// NewService returns a Service. It starts no goroutine.
func NewService(d Deps) *Service {
	return &Service{deps: d}
}

// maxTargets bounds the targets of a node.
const maxTargets = 1024

// Targets serves GET /v1/targets. It asks no other node, so it counts only the sessions of this one.
func (svc *Service) Targets(context.Context) ([]api.Target, error) {
	members := svc.deps.Exports.memberNames()
	sessions := map[string]int{}
	for _, s := range svc.deps.Front.Sessions() {
		sessions[s.Target]++
	}
	svc.deps.Exports.mu.RLock()
	defer svc.deps.Exports.mu.RUnlock()
	out, names := make([]api.Target, 0, len(svc.deps.Exports.targets)), svc.deps.Volumes.Names()
	for _, t := range svc.deps.Exports.targets {
		d := describeTarget(t, names)
		if stored := t.record.Nodes; len(stored) > 0 {
			d.Nodes = subsetOf(t.name, members, stored, len(stored))
		}
		d.Sessions = sessions[t.name]
		out = append(out, d)
	}
	slices.SortFunc(out, func(a, b api.Target) int { return cmp.Compare(a.Name, b.Name) })
	return out, nil
}

// describeTarget converts a target to the API's form. The caller holds Table.mu.
func describeTarget(t *exportedTarget, names map[string]string) api.Target {
	out := api.Target{
		Name: t.name, LUNs: []api.LUN{}, Allow: t.record.Allow, Restricted: t.record.Restricted,
		Created: t.record.Created, Reason: t.reason, ManagedBy: t.record.ManagedBy, Retired: retiredLUNs(t),
		AllowAll: t.record.AllowAll && !t.record.Restricted,
	}
	if c := t.record.CHAP; c != nil {
		out.CHAP = &api.CHAP{User: c.User, MutualUser: c.MutualUser}
	}
	for _, l := range t.luns {
		out.LUNs = append(out.LUNs, describeLUN(l, names))
	}
	slices.SortFunc(out.LUNs, func(a, b api.LUN) int { return cmp.Compare(a.Number, b.Number) })
	return out
}

// describeLUN converts a LUN to the API's form. The caller holds Table.mu.
func describeLUN(l *mappedLUN, names map[string]string) api.LUN {
	out := api.LUN{Number: l.record.Number, NAA: l.record.NAA, Serial: l.record.Serial, State: api.LUNOnline}
	volume := cmp.Or(names[l.record.VolumeID], "?")
	out.Image, out.ReadOnly = imageName(volume, l.record.Path)
	if l.unit == nil {
		out.State, out.Reason = api.LUNUnavailable, l.reason
		return out
	}
	if rule := l.unit.closedBy.Load(); rule != nil {
		out.State, out.Reason = api.LUNUnavailable, rule.Reason
	}
	out.Size = l.unit.image.Size()
	return out
}

// CreateTarget serves POST /v1/targets.
func (svc *Service) CreateTarget(ctx context.Context, r api.CreateTarget) (api.Target, error) {
	if svc.deps.Witness {
		return api.Target{}, errWitness
	}
	name := strings.ToLower(r.Name)
	if err := iscsi.ValidName(name); err != nil {
		return api.Target{}, operation.APIError(err)
	}
	if strings.HasPrefix(name, temporaryPrefix) {
		return api.Target{}, api.Errorf(api.Invalid, "names that begin with %s are reserved for backups",
			temporaryPrefix)
	}
	if records.IsHostTarget(name) {
		return api.Target{}, api.Errorf(api.Invalid, "names such as %s are reserved for hosts and host groups", name)
	}
	if isAttached(name) {
		return api.Target{}, api.Errorf(api.Invalid, "names that begin with %s are reserved for attached images",
			attachedPrefix)
	}
	grant, err := parseGrant(r.Allow...)
	if err != nil {
		return api.Target{}, err
	}
	end, err := svc.deps.Changes.Acquire(ctx)
	if err != nil {
		return api.Target{}, err
	}
	defer end()
	if err := svc.checkRoomForTarget(); err != nil {
		return api.Target{}, err
	}
	record, err := svc.deps.DB.CreateTarget(ctx, name, grant)
	if errors.Is(err, store.ErrExists) {
		return api.Target{}, api.Errorf(api.Exists, "target %s already exists", name)
	}
	if err != nil {
		return api.Target{}, operation.APIError(err)
	}
	t, err := svc.deps.Exports.addTarget(ctx, record)
	if err != nil {
		return api.Target{}, operation.APIError(errors.Join(err,
			svc.deps.DB.DeleteTarget(context.WithoutCancel(ctx), name)))
	}
	svc.deps.Events.Record(ctx, records.Event{Kind: "target.create", Target: name,
		Text: fmt.Sprintf("target %s was created", name)})
	svc.deps.Exports.mu.RLock()
	defer svc.deps.Exports.mu.RUnlock()
	return describeTarget(t, svc.deps.Volumes.Names()), nil
}

func (svc *Service) checkRoomForTarget() error {
	if svc.deps.Exports.TargetCount()-svc.attachedCount() >= maxTargets {
		return api.Errorf(api.Full, "a node can have at most %d targets", maxTargets).
			WithHint("map several LUNs in one target")
	}
	return nil
}

// DeleteTarget serves DELETE /v1/targets/{target}.
func (svc *Service) DeleteTarget(ctx context.Context, name string, force bool) error {
	end, err := svc.deps.Changes.Acquire(ctx)
	if err != nil {
		return err
	}
	defer end()
	t, err := svc.currentTarget(ctx, name)
	if err != nil {
		return err
	}
	if err := checkUnmanaged(&t.record); err != nil {
		return err
	}
	if err := svc.checkUnused(ctx, t); err != nil && !force {
		return err
	}
	var luns []records.LUN
	for _, l := range t.luns {
		luns = append(luns, l.record)
	}
	diskIDStore{svc}.storeAll(ctx, luns...)
	if err := svc.deps.DB.DeleteTarget(records.WithTargetCheck(ctx, checkUnmanaged), t.name); err != nil {
		return operation.APIError(err)
	}
	ctx = context.WithoutCancel(ctx)
	err = svc.deps.Exports.removeTarget(ctx, t)
	svc.deps.Events.Record(ctx, records.Event{Kind: "target.delete", Target: t.name, Text: fmt.Sprintf("target %s was deleted", t.name)})
	return operation.APIError(err)
}

// checkUnused refuses a target that has sessions or LUNs.
func (svc *Service) checkUnused(ctx context.Context, t *exportedTarget) error {
	if err := svc.checkLoggedOut(ctx, t.name); err != nil {
		return err
	}
	if len(t.luns) > 0 {
		return api.Errorf(api.Refused, "target %s has %s mapped", t.name, words.Count(len(t.luns), "LUN")).
			WithForceHint("unmap them, or use --force; the images are kept")
	}
	return nil
}

// checkLoggedOut refuses a target to which an initiator is logged in, on any node.
func (svc *Service) checkLoggedOut(ctx context.Context, target string) error {
	if err := svc.checkLoggedOutHere(target); err != nil {
		return err
	}
	return svc.deps.Sessions.checkNoneElsewhere(ctx, target)
}

func (svc *Service) checkLoggedOutHere(target string) error {
	for _, s := range svc.deps.Front.Sessions() {
		if s.Target == target {
			return api.Errorf(api.Refused, "%s is logged in to target %s from %s", s.Initiator, target, s.Remote).
				WithForceHint("log it out, or use --force: its I/O will fail")
		}
	}
	return nil
}

// Map serves POST /v1/targets/{target}/luns.
func (svc *Service) Map(ctx context.Context, name string, r api.Map) (api.LUN, error) {
	wanted, err := wantedDiskID(r)
	if err != nil {
		return api.LUN{}, err
	}
	volume, path, err := api.SplitImage(r.Image)
	if err != nil {
		return api.LUN{}, err
	}
	end, err := svc.deps.Changes.Acquire(ctx)
	if err != nil {
		return api.LUN{}, err
	}
	defer end()
	t, err := svc.currentTarget(ctx, name)
	if err != nil {
		return api.LUN{}, err
	}
	if path, err = svc.resolvePath(ctx, volume, path); err != nil {
		return api.LUN{}, err
	}
	v, err := svc.deps.Volumes.ByName(volume)
	if err != nil {
		return api.LUN{}, err
	}
	number := -1
	if r.LUN != nil {
		number = int(*r.LUN)
	}
	if l := svc.existingLUN(t, unitKey{v.ID, path}, number); l != nil {
		if id := (records.DiskID{NAA: l.NAA, Serial: l.Serial}); wanted.Or(id) == id {
			return *l, nil
		}
	}
	if err := svc.checkOwnerCovers(ctx, &t.record, r.Image, v.ID); err != nil {
		return api.LUN{}, err
	}
	stored, err := diskIDStore{svc}.load(ctx, volume, path)
	if err != nil {
		return api.LUN{}, err
	}
	err = svc.deps.Volumes.With(volume, func(_ *volumes.Volume, att *volumes.Attachment) error {
		return checkNotSuperseded(ctx, att, path)
	})
	if err != nil {
		return api.LUN{}, err
	}
	if none := (records.DiskID{}); stored == none && wanted == none {
		stored = diskIDStore{svc}.storeFirst(ctx, volume, path)
	}
	disk := records.Disk{VolumeID: v.ID, Path: path, Stored: stored, Wanted: wanted, Listed: true, Reuse: r.Reuse}
	if !r.Share {
		disk.CheckSharing = func(t *records.Target, holders []*records.Target) error {
			return svc.checkNotShared(ctx, volume, path, t, holders)
		}
	}
	record, err := svc.deps.DB.Map(ctx, t.name, disk, number)
	if err != nil {
		return api.LUN{}, mapRefusal(err, t.name, r.Image, number)
	}
	return svc.mapNew(ctx, t, record)
}

// mapRefusal explains why the database has refused a LUN.
func mapRefusal(err error, target, image string, number int) error {
	if retired, ok := errors.AsType[*records.RetiredError](err); ok {
		return retiredRefusal(retired, target)
	}
	var id *records.DiskIDError
	switch {
	case errors.As(err, &id) && id.SameImage:
		return api.Errorf(api.Busy, "the identity of %s cannot change: %v", image, id).
			WithHint(unmapHint, id.Target, id.LUN.Number)
	case id != nil:
		return api.Errorf(api.Exists, "hosts would mistake %s for another disk: %v", image, id).
			WithHint("unmap the other disk, or give this image a unique identity: --naa %s", api.NewNAA)
	case errors.Is(err, store.ErrExists):
		return api.Errorf(api.Exists, "LUN %d of %s already exists, with another image", number, target).
			WithHint("without --lun it gets an unused number")
	case errors.Is(err, store.ErrFull) && number >= records.MaxLUNs:
		return api.Errorf(api.Full, "LUN numbers range from 0 to %d", records.MaxLUNs-1)
	}
	return operation.APIError(err)
}

// unmapHint is a format that takes a target's name and a LUN's number.
const unmapHint = "when no host uses it any more, unmap it first: lunarctl target unmap %s %d"

// existingLUN returns the LUN of that number if it maps the image already, or nil. A negative
// number matches the lowest such LUN. This makes Map idempotent. The caller holds the change lock.
func (svc *Service) existingLUN(t *exportedTarget, image unitKey, number int) *api.LUN {
	svc.deps.Exports.mu.RLock()
	defer svc.deps.Exports.mu.RUnlock()
	for _, i := range slices.Sorted(maps.Keys(t.luns)) {
		l := t.luns[i]
		if l.record.VolumeID == image.volumeID && l.record.Path == image.path && (number < 0 || number == int(i)) {
			out := describeLUN(l, svc.deps.Volumes.Names())
			return &out
		}
	}
	return nil
}

// mapNew brings a newly recorded LUN on line. If that fails, it deletes the record.
func (svc *Service) mapNew(ctx context.Context, t *exportedTarget, added records.NewLUN) (api.LUN, error) {
	record := added.LUN
	if previous := t.luns[record.Number]; previous != nil { // another node has unmapped it during this command
		if err := svc.deps.Exports.detach(ctx, t, previous); err != nil {
			svc.deps.Exports.deps.Log.Warn("an unmapped LUN was not closed",
				"target", t.name, "lun", record.Number, "error", err)
		}
		svc.deps.Exports.dropLUN(t, previous)
	}
	l := &mappedLUN{record: record}
	svc.deps.Exports.attach(ctx, t, l)
	if l.unit == nil {
		ctx = context.WithoutCancel(ctx)
		err := svc.deps.DB.UndoMap(ctx, t.name, added)
		return api.LUN{}, operation.APIError(errors.Join(errors.New(l.reason), err, svc.deps.Exports.detach(ctx, t, l)))
	}
	svc.deps.Exports.addLUN(t, l)
	svc.deps.Exports.mu.RLock()
	out := describeLUN(l, svc.deps.Volumes.Names())
	svc.deps.Exports.mu.RUnlock()
	svc.deps.Exports.UpdateAccessStates()
	diskIDStore{svc}.storeAll(ctx, record)
	svc.deps.Events.Record(ctx, records.Event{
		Kind: "target.map", Target: t.name,
		Text: fmt.Sprintf("LUN %d of %s is image %s, naa.%s", record.Number, t.name, out.Image, record.NAA),
	})
	return out, nil
}

// Unmap serves DELETE /v1/targets/{target}/luns/{lun}. Unless image is empty, the LUN must have that image.
func (svc *Service) Unmap(ctx context.Context, name string, number uint16, image string, force bool) error {
	end, err := svc.deps.Changes.Acquire(ctx)
	if err != nil {
		return err
	}
	defer end()
	t, err := svc.currentTarget(ctx, name)
	if err != nil {
		return err
	}
	l := t.luns[number] // all writers hold the change lock
	if l == nil {
		return api.Errorf(api.NotFound, "target %s has no LUN %d", t.name, number)
	}
	has, _ := imageName(cmp.Or(svc.deps.Volumes.Names()[l.record.VolumeID], "?"), l.record.Path)
	if image != "" && image != has {
		return api.Errorf(api.Refused, "LUN %d of %s is %s, not %s", number, t.name, has, image)
	}
	if !force {
		if err := svc.checkLoggedOut(ctx, t.name); err != nil {
			return err
		}
	}
	diskIDStore{svc}.storeAll(ctx, l.record)
	if _, err := svc.deps.DB.Unmap(records.WithTargetCheck(ctx, expectLUN(l.record)), t.name, number); err != nil {
		return operation.APIError(err)
	}
	ctx = context.WithoutCancel(ctx)
	err = svc.deps.Exports.detach(ctx, t, l)
	svc.deps.Exports.dropLUN(t, l)
	svc.deps.Events.Record(ctx, records.Event{
		Kind: "target.unmap", Target: t.name,
		Text: fmt.Sprintf("LUN %d of %s was unmapped from image %s", number, t.name, has),
	})
	return operation.APIError(err)
}

// resolvePath borrows the volume and calls Attachment.ResolveImage.
func (svc *Service) resolvePath(ctx context.Context, volume, path string) (string, error) {
	if filesystem.IsRecovered(path) {
		return "", api.Errorf(api.Invalid, "a recovered image cannot be mapped").
			WithHint("put it back first: lunarctl image recover %s", volume)
	}
	err := svc.deps.Volumes.With(volume, func(_ *volumes.Volume, att *volumes.Attachment) (err error) {
		if s, _ := att.SnapshotAt(ctx, path); s != nil && s.Unverified { // ResolveImage reports an error
			return fmt.Errorf("snapshot %s/%s %w: %s", volume, path, coordinator.ErrUnverified, s.Damaged)
		}
		path, err = att.ResolveImage(ctx, volume, path)
		return err
	})
	return path, err
}
