package volumeops

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"

	"lunar/appliance/api"
	"lunar/appliance/cluster"
	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/volumesetting"
	"lunar/appliance/node/events"
	"lunar/appliance/node/export"
	"lunar/appliance/node/failover"
	"lunar/appliance/node/lease"
	"lunar/appliance/node/mirror"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/peers"
	"lunar/appliance/node/reconcile"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/alerts"
	"lunar/appliance/service/problemkind"
	"lunar/appliance/service/setup"
	"lunar/datapath/protocol"
)

// Deps holds the arguments of NewService.
type Deps struct {
	Node       string // this node's name
	Log        *slog.Logger
	DB         *cluster.DB
	Jobs       *operation.JobList
	Shutdown   *operation.Shutdown
	Changes    *operation.ChangeLock
	Events     *events.Recorder
	Membership *lease.Manager
	Peers      *peers.Client
	Volumes    *volumes.Table
	Holds      *volumes.Holds
	Attacher   *volumes.Attacher
	Mirrors    *mirror.Host
	Exports    *export.Table
	Failover   *failover.Manager
	Reconciler *reconcile.Reconciler
	Alerts     *alerts.Registry
	GrowSocket string // of the service that grows ext4; empty: there is none

	Carrier      *setup.Carrier
	AwaitRestore func(ctx context.Context, volumeID string) (paused []string, err error) // pauses its backups
	CheckNoMoves func(ctx context.Context, volume string) error
}

// Service answers the API's calls about volumes.
type Service struct {
	// AdoptReplicas takes in the replicas of an added volume, and returns notes. Set it before the first request.
	AdoptReplicas func(context.Context, *volumes.Volume) ([]string, error)

	deps Deps
}

// NewService returns a Service. It starts no goroutine.
func NewService(d Deps) *Service {
	return &Service{deps: d}
}

// maxVolumeName bounds a volume's name, which is also a folder of /ClusterStorage.
const maxVolumeName = 32

func checkVolumeName(name string) error {
	bad := func(r rune) bool {
		return !(r == '-' || r == '_' || r == '.' || r >= '0' && r <= '9' || r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z')
	}
	if name == "" || len(name) > maxVolumeName || strings.HasPrefix(name, ".") || strings.ContainsFunc(name, bad) {
		return api.Errorf(api.Invalid, "%q is not a volume name", name).
			WithHint("use 1 to %d letters, digits, '-', '_' and '.', not beginning with '.'", maxVolumeName)
	}
	return nil
}

// Volumes serves GET /v1/volumes.
func (svc *Service) Volumes(ctx context.Context) ([]api.Volume, error) {
	all := svc.deps.Volumes.All()
	out := make([]api.Volume, len(all))
	var asked sync.WaitGroup
	for i, v := range all {
		asked.Go(func() { out[i] = svc.describe(ctx, v) })
	}
	asked.Wait()
	return out, nil
}

// Volume serves GET /v1/volumes/{volume}.
func (svc *Service) Volume(ctx context.Context, name string) (api.VolumeDetail, error) {
	v, err := svc.deps.Volumes.ByName(name)
	if err != nil {
		return api.VolumeDetail{}, err
	}
	out := api.VolumeDetail{}
	var asked sync.WaitGroup
	asked.Go(func() { out.Nodes = svc.NodeStates(ctx, v) })
	out.Volume = svc.describe(ctx, v)
	asked.Wait()
	return out, nil
}

func (svc *Service) describe(ctx context.Context, v *volumes.Volume) api.Volume {
	return svc.describeWith(v, querySpace(ctx))
}

// spaceSource returns the size and free space of an attached volume.
type spaceSource func(*volumes.Attachment) protocol.Space

func querySpace(ctx context.Context) spaceSource {
	return func(att *volumes.Attachment) protocol.Space { return att.QuerySpace(ctx, stateLimit) }
}

func (svc *Service) describeWith(v *volumes.Volume, spaceOf spaceSource) api.Volume {
	r := v.Record()
	out := api.Volume{
		Name: r.Name, WWID: r.WWID, Device: r.Device, FileSystem: r.FileSystem, Epoch: r.Epoch, Created: r.Created,
		State: api.StateAbsent, NeedsCopyBeforeWrite: r.NeedsCopyBeforeWrite(),
	}
	volumesetting.Describe(r.Settings(), &out)
	if r.Mirrored() {
		out.Mirror = describeMirror(svc.deps.Membership.Current().View(), v.ID)
	}
	att, release := v.Borrow()
	if att == nil {
		out.Reason = v.OfflineReason()
		out.StateReason = api.ReasonInWords(out.Reason)
		return out
	}
	defer release()
	out.Coordinator = svc.deps.Failover.CoordinatorName(v)
	out.Device, out.Fencing = att.Device.Path, att.Fencer.Describe()
	out.Epoch = att.IO.Status().Epoch
	out.State, out.StateReason = att.State()
	out.Reason = out.ReasonText()
	space := spaceOf(att)
	out.Paths = v.DiskPaths()
	out.SectorSize = att.Device.LogicalBlock
	out.Size, out.Free = space.Size, space.Free
	_, out.Growable = att.DeviceSize()
	return out
}

// RenameVolume serves POST /v1/volumes/{volume}/rename.
func (svc *Service) RenameVolume(ctx context.Context, name, to string) error {
	if err := checkVolumeName(to); err != nil {
		return err
	}
	end, err := svc.deps.Changes.Acquire(ctx)
	if err != nil {
		return err
	}
	defer end()
	v, err := svc.deps.Volumes.ByName(name)
	if err != nil {
		return err
	}
	if err := svc.deps.DB.RenameVolume(ctx, v.ID, to); err != nil {
		return operation.APIError(err)
	}
	v.SetName(to)
	svc.deps.Events.Record(ctx, records.Event{Kind: "volume.rename", Volume: to, Text: fmt.Sprintf("volume %s is now %s", name, to)})
	return nil
}

// EjectVolume serves DELETE /v1/volumes/{volume}. It unmounts the volume and deletes its record, but keeps its files.
// It refuses while a LUN maps one of its images. With force, copy-before-write snapshots stay as they are.
func (svc *Service) EjectVolume(ctx context.Context, name string, force bool) error {
	if v, _ := svc.deps.Volumes.ByName(name); v != nil && svc.deps.Failover.CheckCanCoordinate(ctx, v) != nil {
		return svc.forwardEject(ctx, v, force)
	}
	return svc.ejectHere(ctx, name, force)
}

func (svc *Service) ejectHere(ctx context.Context, name string, force bool) error {
	if err := svc.deps.CheckNoMoves(ctx, name); err != nil {
		return err
	}
	if err := svc.settleSnapshots(ctx, name, force); err != nil {
		return err
	}
	end, err := svc.deps.Changes.Acquire(ctx)
	if err != nil {
		return err
	}
	defer end()
	v, err := svc.deps.Volumes.ByName(name)
	if err != nil {
		return err
	}
	if m := svc.deps.Exports.MappedOn(v.ID); len(m) > 0 {
		return api.Errorf(api.Busy, "volume %s is exported: %s maps LUN %d to it", name, m[0].Target, m[0].LUN).
			WithHint("unmap its LUNs first: lunarctl target unmap %s %d", m[0].Target, m[0].LUN)
	}
	if err := svc.deps.Holds.CheckNone(ctx, v); err != nil {
		return err
	}
	if err := svc.deps.Failover.CoordinateHere(ctx, v); err != nil {
		return err
	}
	if err := svc.moveMetadataForEject(ctx, v); err != nil {
		return operation.APIError(err)
	}
	if svc.deps.Failover.Coordinates(v) {
		if _, err := svc.deps.Carrier.Sync(ctx, v); err != nil { // a full volume must come out too
			svc.deps.Events.Record(ctx, records.Event{Kind: "volume.setup", Volume: name,
				Text: fmt.Sprintf("volume %s: another cluster would find an older setup on its disk: %v", name, err)})
		}
	}
	if err = svc.awaitOthersDetached(ctx, v, false); err == nil {
		err = svc.deps.Failover.FinishSnapshots(ctx, v) // those taken since; later ones are answered when finished
	}
	if err == nil && !force {
		err = svc.convertForEject(ctx, v) // those taken since; later ones are reflinks
	}
	if err != nil {
		return operation.APIError(errors.Join(err, svc.endEjecting(context.WithoutCancel(ctx), v)))
	}
	if att, release := v.Borrow(); att != nil {
		att.Fencer.PrepareEject(ctx)
		defer att.Fencer.CancelEject() // in case the volume stays attached
		release()
	}
	disks := svc.disksOf(v)
	err = svc.deps.Failover.TakeOfflineForEject(ctx, v)
	if err == nil {
		err = svc.deps.DB.RemoveVolume(ctx, v.ID)
	}
	if err != nil {
		ctx = context.WithoutCancel(ctx)
		return operation.APIError(errors.Join(err, svc.endEjecting(ctx, v), svc.deps.Failover.BringOnline(ctx, v)))
	}
	svc.deps.Alerts.Resolve(ctx, growAlertKey(v.ID))
	svc.deps.Alerts.Resolve(ctx, problemkind.ReplicaLeftover.Key(problemkind.Subject{ID: v.ID}))
	if err := errors.Join(svc.deps.Volumes.Remove(v.ID), svc.awaitUnmounted(ctx, v.ID)); err != nil {
		return operation.APIError(err)
	}
	if v.Record().Mirrored() {
		awaitReleaseCall.OnOthers(ctx, svc.deps.Peers, struct{}{})
	}
	svc.deps.Events.Record(ctx, records.Event{Kind: "volume.eject", Volume: name,
		Text: fmt.Sprintf("volume %s on %s was ejected", name, disks)})
	return nil
}

// endEjecting clears the flag that keeps nodes from attaching v.
func (svc *Service) endEjecting(ctx context.Context, v *volumes.Volume) error {
	record, err := svc.deps.DB.UpdateVolume(ctx, v.ID, func(r *records.Volume) error { r.Ejecting = false; return nil })
	if err != nil {
		return err
	}
	v.SetRecord(record)
	return nil
}

// awaitOthersDetached marks v as being ejected and waits until all other nodes have detached it, so
// that none mounts it after this one. Only with despiteMoves may a move of v be finishing.
func (svc *Service) awaitOthersDetached(ctx context.Context, v *volumes.Volume, despiteMoves bool) error {
	record, err := svc.deps.DB.BeginEjecting(ctx, v.ID, despiteMoves)
	if err != nil {
		return err
	}
	v.SetRecord(record)
	other := ""
	_, err = lease.AwaitView(ctx, svc.deps.Membership.Current().Elections, volumes.CoordinatorLimit, func(view *elections.View) bool {
		other = ""
		for _, p := range view.Nodes {
			if _, takesPart := p.Paths[v.ID]; takesPart && p.Node != svc.deps.Node {
				other = p.Node
			}
		}
		return other == ""
	})
	if lease.IsViewTimeout(err) {
		return fmt.Errorf("node %s still uses volume %s: %w", other, v.Name(), err)
	}
	return err
}

// awaitUnmounted waits until the volume has no coordinator.
func (svc *Service) awaitUnmounted(ctx context.Context, volumeID string) error {
	view, err := lease.AwaitView(ctx, svc.deps.Membership.Current().Elections, volumes.CoordinatorLimit, func(view *elections.View) bool {
		return view.Assignments[volumeID].Coordinator == nil
	})
	if lease.IsViewTimeout(err) {
		return fmt.Errorf("node %s has not unmounted the volume yet: %w",
			view.Assignments[volumeID].Coordinator.Node, err)
	}
	return err
}
