package volumeops

import (
	"context"
	"errors"
	"fmt"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/words"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/peers"
	"lunar/appliance/node/volumes"
	"lunar/datapath/coordinator"
	"lunar/internal/progress"
)

// convertCall converts snapshots on the coordinator.
var convertCall = peers.Stream[conversionOrder, conversionStep]{
	Path: "/node/v1/convert-snapshots", Takeover: volumes.CoordinatorLimit, WriteTimeout: convertLimit,
	Last: func(step conversionStep) bool { return step.Ended },
}

// convertLimit bounds the time in which a conversion makes no progress.
const convertLimit = 5 * time.Minute

// conversionOrder asks a coordinator to convert the snapshots of a volume.
type conversionOrder struct {
	VolumeID string
	Eject    bool // the volume keeps its format, so new snapshots are reflinks only while the conversion runs
}

// conversionStep is the state of a conversion. Only the last step has Ended.
type conversionStep struct {
	Done, Total int   // snapshots
	Bytes       int64 // the sum of the sizes of all these snapshots
	Ended       bool
	Error       *api.Error
}

// ConvertSnapshots serves POST /v1/volumes/{volume}/convert-snapshots.
func (svc *Service) ConvertSnapshots(ctx context.Context, name string) (api.ConvertedSnapshots, error) {
	out := api.ConvertedSnapshots{Volume: name}
	v, err := svc.changeSettings(ctx, name, api.ChangeVolume{SnapshotFormat: new(api.FormatReflink)})
	if err != nil {
		return out, operation.APIError(err)
	}
	// HasChains is stored only while the format is copy-before-write, so it cannot appear from here on.
	if v.Record().HasChains {
		out.Converted, err = svc.convert(ctx, v, conversionOrder{VolumeID: v.ID})
	}
	return out, operation.APIError(err)
}

// convertForEject makes all snapshots of v plain files. The volume stays in service if that fails.
func (svc *Service) convertForEject(ctx context.Context, v *volumes.Volume) error {
	record, err := svc.deps.DB.Volume(ctx, v.ID) // this node's copy may not have the first chain yet
	if err != nil || !record.HasChains {
		return operation.APIError(err)
	}
	_, err = svc.convert(ctx, v, conversionOrder{VolumeID: v.ID, Eject: true})
	cause, failed := errors.AsType[*api.Error](operation.APIError(err))
	if !failed || ctx.Err() != nil {
		return operation.APIError(err)
	}
	hint := "--force ejects the volume without the conversion: only Lunar can read those snapshots then"
	if cause.Hint != "" {
		hint = cause.Hint + "; or " + hint
	}
	return api.Errorf(cause.Code, "volume %s was not ejected, since its copy-before-write snapshots were not converted: %s",
		v.Name(), cause.Message).WithForceHint("%s", hint)
}

// convert runs a conversion as a job of this node, and returns the number of snapshots that it has converted.
func (svc *Service) convert(ctx context.Context, v *volumes.Volume, order conversionOrder) (converted int, err error) {
	ctx, job := svc.deps.Jobs.Start(ctx, "snapshot.convert", v.Name(), 0)
	defer svc.deps.Jobs.End(job)
	limited, cancel := v.WithProgressLimit(ctx, convertLimit)
	defer cancel()
	report := func(step conversionStep) error {
		if step.Done > converted {
			converted = step.Done
			progress.Report(limited)
		}
		if step.Total > 0 {
			svc.deps.Jobs.SetTotal(job, step.Bytes)
			job.SetDone(step.Bytes / int64(step.Total) * int64(step.Done))
		}
		return nil
	}
	last, err := convertCall.OnCoordinator(limited, svc.deps.Peers, svc.deps.Failover.Locator(v), order, report)
	if last.Error != nil {
		err = last.Error
	}
	switch failed, _ := errors.AsType[*peers.NoAnswerError](err); {
	case err != nil && ctx.Err() == nil && limited.Err() != nil:
		return converted, api.Errorf(api.Unavailable, "the conversion made no progress for %v", convertLimit).
			WithHint("run the command again")
	case failed != nil && errors.Is(err, peers.ErrInterrupted):
		return converted, api.Errorf(api.Unavailable, "node %s has stopped answering during the conversion: %v",
			failed.Node, err).WithHint("run the command again")
	case err != nil:
		return converted, err
	case converted > 0:
		svc.deps.Events.Record(ctx, records.Event{Kind: "snapshot.convert", Volume: v.Name(),
			Text: fmt.Sprintf("volume %s: %s converted to reflink", v.Name(), words.Count(converted, "snapshot"))})
	}
	record, err := svc.deps.DB.Volume(ctx, v.ID) // so that a rollback on this node is allowed at once
	if err == nil {
		v.SetRecord(record)
	}
	return converted, err
}

func (svc *Service) serveConvert(
	ctx context.Context, order conversionOrder, report func(conversionStep) error,
) (last conversionStep, _ error) {
	if !svc.hasTerm(svc.deps.Volumes.ByID(order.VolumeID)) {
		return last, peers.Decline(svc.errNoCoordinator(order))
	}
	err := svc.convertLocal(ctx, order, func(step conversionStep) { _ = report(step) }) // a failed write also ends ctx
	last.Ended = true
	last.Error, _ = errors.AsType[*api.Error](operation.APIError(err))
	return last, nil
}

func (svc *Service) errNoCoordinator(order conversionOrder) error {
	return api.Errorf(api.Unavailable, "volume %s has no coordinator now", svc.deps.Volumes.NameOf(order.VolumeID)).
		WithHint("run the command again when the volume is online")
}

// convertLocal converts the snapshots of a volume that this node coordinates, and then clears its HasChains.
func (svc *Service) convertLocal(ctx context.Context, order conversionOrder, report func(conversionStep)) error {
	v := svc.deps.Volumes.ByID(order.VolumeID)
	noCoordinator := svc.errNoCoordinator(order)
	c, term := svc.deps.Failover.PartsUntil(v)
	if c == nil {
		return noCoordinator
	}
	if order.Eject {
		defer v.ExpectUnmount()()
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(term, cancel)() //nolint:contextcheck // a handover waits for the coordinator's calls
	record, err := svc.deps.DB.Volume(ctx, v.ID)
	if err == nil {
		v.SetRecord(record) // it has the format that the caller has just set
		err = convertAll(ctx, c.Snapshots, report)
	}
	if err != nil && term.Err() != nil {
		return noCoordinator
	}
	if err != nil {
		return err
	}
	record, err = svc.deps.DB.UpdateVolume(ctx, v.ID, func(r *records.Volume) error {
		if c.Snapshots.HasChains() || !order.Eject && r.NewSnapshotFormat() != records.FormatReflink {
			return api.Errorf(api.Busy, "the snapshot format of volume %s was changed during the conversion", r.Name)
		}
		// A later coordinator may have begun a chain.
		if r.Epoch != c.Volume.Epoch() {
			return noCoordinator
		}
		r.HasChains = false
		return nil
	})
	if err == nil {
		v.SetRecord(record)
	}
	return err
}

func convertAll(ctx context.Context, c coordinator.Snapshots, report func(conversionStep)) error {
	all, err := c.SnapshotEntries(ctx)
	if err != nil {
		return err
	}
	var bytes int64
	for i := range all {
		if all[i].CopyBeforeWrite {
			bytes += all[i].Size
		}
	}
	return c.ConvertSnapshots(ctx, func(done, total int) { report(conversionStep{Done: done, Total: total, Bytes: bytes}) })
}
