package volumeops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/mirror"
	"lunar/appliance/node/volumes"
	"lunar/datapath/filesystem"
	"lunar/internal/clock"
)

const (
	// firstCopyLimit bounds the wait until a node can coordinate a mirror that was added.
	firstCopyLimit = time.Minute
	minVoters      = 3
)

// checkMirrorRequest refuses a request that is wrong whatever the disks are.
func checkMirrorRequest(r *api.AddVolume) error {
	switch {
	case r.Device != "" || len(r.Mirror) != 2:
		return api.Errorf(api.Invalid, "a mirrored volume needs exactly two disks, each as NODE:DEVICE")
	case r.Mirror[0].Node == r.Mirror[1].Node:
		return api.Errorf(api.Invalid, "both disks are on node %s: a mirror needs two nodes", r.Mirror[0].Node)
	case r.AllowUnfenced:
		return api.Errorf(api.Invalid, "--allow-unfenced does not apply to a mirrored volume, which needs no fencing")
	case r.Format != "":
		return filesystem.FormatOptions{FS: filesystem.Type(r.Format)}.Validate()
	}
	return nil
}

// checkMirrorCluster refuses a cluster that could not fail a mirror over.
func (svc *Service) checkMirrorCluster() error {
	m := svc.deps.Membership.Current()
	embedded := slices.ContainsFunc(m.Members(), func(m records.Member) bool { return m.EtcdID != 0 })
	if !m.Shared || embedded && len(m.Members()) < minVoters {
		return api.Errorf(api.Refused, "a mirrored volume needs a cluster with %d voters, because the majority decides "+
			"which copy is current", minVoters).WithHint("join another server or a witness first")
	}
	return nil
}

// addMirror is addVolume for two local disks.
func (svc *Service) addMirror(ctx context.Context, r api.AddVolume) (*volumes.Volume, []string, error) {
	if err := checkMirrorRequest(&r); err != nil {
		return nil, nil, err
	}
	if err := svc.checkMirrorCluster(); err != nil {
		return nil, nil, err
	}
	if err := svc.requireMD(ctx, true); err != nil {
		return nil, nil, err
	}
	a, err := svc.inspectDisk(ctx, r.Mirror[0])
	if err != nil {
		return nil, nil, err
	}
	b, err := svc.inspectDisk(ctx, r.Mirror[1])
	if err != nil {
		return nil, nil, err
	}
	plan, err := planMirror(a, b, &r)
	if err != nil {
		return nil, nil, err
	}
	// The ID follows from the file system, so that any cluster finds it again without a mount.
	record := records.Volume{
		ID: records.DeriveVolumeID(plan.uuid), Name: svc.deps.Volumes.NameOrDefault(r.Name), UUID: plan.uuid,
		ChangedUnmounted: r.Format == "",
	}
	if err := svc.checkNewMirror(ctx, &record); err != nil {
		return nil, nil, err
	}
	if err := svc.checkErasable(r.TakeOver, plan.overwrite...); err != nil {
		return nil, nil, err
	}
	if record.Epoch, err = svc.checkOwners(ctx, record.ID, plan.keep, r.TakeOver); err != nil {
		return nil, nil, err
	}
	m, err := svc.writeCopies(ctx, &plan, record.ID, r.Format)
	if err != nil {
		return nil, nil, err
	}
	m.SectorSize = a.SectorSize
	m.PhysicalSector = max(a.PhysicalSector, b.PhysicalSector)
	if m.Copies[0].Node != a.node { // in the order of the request
		slices.Reverse(m.Copies)
	}
	if record, err = svc.deps.DB.AddMirroredVolume(ctx, record, m); err != nil {
		return nil, nil, err
	}
	v := svc.deps.Volumes.Add(record)
	notes, err := svc.startAdded(ctx, v, r, func(err error) error { return svc.explainNoCopy(v, err) })
	return v, append(plan.notes, notes...), err
}

func (svc *Service) checkNewMirror(ctx context.Context, record *records.Volume) error {
	if v := svc.deps.Volumes.ByID(record.ID); v != nil {
		return api.Errorf(api.Exists, "the disks belong to volume %s", v.Name()).
			WithHint("`lunarctl volume mirror add` gives that volume another copy")
	}
	if v, _ := svc.deps.Volumes.ByName(record.Name); v != nil {
		return api.Errorf(api.Exists, "volume %s already exists", record.Name).WithHint("choose another --name")
	}
	return svc.deps.DB.CheckRoomForVolume(ctx)
}

// checkOwners refuses copies that another cluster has not ejected, and returns the volume's first epoch.
func (svc *Service) checkOwners(
	ctx context.Context, volumeID string, copies []*nodeDisk, takeOver bool,
) (epoch uint64, err error) {
	histories, err := svc.deps.DB.VolumeHistories(ctx)
	if err != nil {
		return 0, err
	}
	var past *records.VolumeHistory
	if i := slices.IndexFunc(histories, func(h records.VolumeHistory) bool { return h.Last.ID == volumeID }); i >= 0 {
		past = &histories[i]
	}
	// A copy that was being resynced may be unreadable, but one copy has to show the owner.
	isRead := func(d *nodeDisk) bool { return d.Unread == nil }
	if len(copies) > 0 && !takeOver && !slices.ContainsFunc(copies, isRead) {
		return 0, api.Errorf(api.Refused, "node %s: %s", copies[0].node, copies[0].Unread.Message).
			WithHint("check the disks, and try again; or, %s", takeOverHint).WithReason(api.NeedsTakeOver)
	}
	// Only the node that runs the command takes a volume over, and it needs a current copy for that.
	wayOut := takeOverHint
	if !slices.ContainsFunc(copies, func(d *nodeDisk) bool { return d.node == svc.deps.Node }) && len(copies) > 0 {
		takeOver = false
		wayOut = "on node " + copies[0].node + ", " + wayOut
	}
	for _, d := range copies {
		if err := svc.checkNotForeign(d.String(), d.Owner, wayOut); err != nil && !takeOver {
			return 0, err
		}
		epoch = max(epoch, svc.firstEpoch(d.Owner, past))
	}
	return epoch, nil
}

// writeCopies overwrites the disks that the plan names, and returns the record of the copies. The first disk gets the
// file system, if there is one to create.
func (svc *Service) writeCopies(
	ctx context.Context, plan *mirrorPlan, volumeID, format string,
) (records.Mirror, error) {
	m, metadata := plan.record(volumeID)
	order := mirror.NewCopy{Zero: format != "", Format: format, UUID: plan.uuid}
	for i, d := range plan.overwrite {
		order.Metadata = metadata[i]
		working, job := svc.deps.Jobs.Start(ctx, "volume.add", d.String(), 0)
		created, err := svc.createCopy(working, d, order)
		svc.deps.Jobs.End(job)
		if err != nil {
			return m, err
		}
		order.Format = ""
		order.Zero = created.Zeroed
		if created.Zeroed {
			m.Copy(d.node).FullResync = false
		} else if !m.IsCurrent(d.node) {
			plan.notes = append(plan.notes, "the volume has only one current copy until the first resync of "+
				d.String()+" has finished")
		}
	}
	return m, nil
}

// awaitCandidate waits until a node can coordinate a mirror that has just been added. The nodes have to open their
// disks first, and ejected copies have to be compared.
func (svc *Service) awaitCandidate(ctx context.Context, v *volumes.Volume) error {
	ctx, cancel := context.WithTimeout(ctx, firstCopyLimit)
	defer cancel()
	for {
		view := svc.deps.Membership.Current().View()
		err := svc.deps.Volumes.With(v.Name(), func(_ *volumes.Volume, att *volumes.Attachment) error {
			return att.CheckReachable()
		})
		if err == nil && view.Assignments[v.ID].Coordinator != nil {
			return nil
		}
		if clock.Sleep(ctx, followInterval) != nil {
			return api.Errorf(api.Unavailable, "no node could bring volume %s online", v.Name())
		}
	}
}

// explainNoCopy adds the states of the copies to the error of a mirror that has not come online.
func (svc *Service) explainNoCopy(v *volumes.Volume, err error) error {
	m := describeMirror(svc.deps.Membership.Current().View(), v.ID)
	if m == nil {
		return err
	}
	var states []string
	for _, c := range m.Copies {
		states = append(states, strings.TrimSuffix(fmt.Sprintf("%s: %s, %s", c.Node, c.State, c.Reason), ", "))
	}
	if m.Waiting != "" {
		states = append(states, m.Waiting)
	}
	if refusal, ok := errors.AsType[*api.Error](err); ok {
		return refusal.Reworded("%s (%s)", refusal.Message, strings.Join(states, "; ")).
			WithHint("%s", cmp.Or(refusal.Hint, "`lunarctl log` shows the cause"))
	}
	return fmt.Errorf("%w (%s)", err, strings.Join(states, "; "))
}
