package jobs

import (
	"context"
	"encoding/json"
	"strings"
	"sync/atomic"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
)

// trackedOwner owns the records of Track. They share one owner's limit, and so cannot push out the records that
// make a repeated request harmless.
const trackedOwner = "tracked"

// Track implements server.ClusterJobs.
func (svc *Service) Track(ctx context.Context, work func(context.Context) error) error {
	var first atomic.Pointer[operation.Job]
	err := work(operation.WithFirstJob(ctx, &first))
	if first.Load() == nil {
		return err
	}
	out := api.JobDetail{Job: svc.deps.Local.Describe(first.Load()).Job}
	out.ID = jobID(trackedOwner, out.ID)
	out.Object = clip(out.Object)
	out.Ended = time.Now().UTC()
	switch {
	case err == nil && out.Kind == "image.create" && out.Ended.Sub(out.Since) < time.Second:
		return nil // provisioning thousands of thin images must not wait for the database, or flood the list
	case err == nil:
		out.State = api.JobDone
		out.Done = out.Total
	case ctx.Err() != nil || api.CodeOf(err) == api.Canceled:
		out.State, out.Error = failure(err, operation.ErrCanceled)
	default:
		out.State, out.Error = failure(err, nil)
	}
	if storeErr := svc.storeFinished(ctx, &out); storeErr != nil {
		svc.deps.Log.Debug("a finished job was not recorded", "kind", out.Kind, "error", storeErr)
	}
	return err
}

func (svc *Service) storeFinished(ctx context.Context, job *api.JobDetail) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), sourceLimit)
	defer cancel()
	detail, err := json.Marshal(job)
	if err == nil {
		err = svc.makeRoom(ctx, trackedOwner)
	}
	if err == nil {
		_, err = svc.deps.Table.Claim(ctx, records.Job{ID: job.ID, Owner: trackedOwner, Detail: detail})
	}
	return err
}

// listed returns a job for a list. The error of a plain request may quote a call that stays with the socket, so
// only long operations show their message, and never to tokens.
func listed(ctx context.Context, job *api.JobDetail) api.Job {
	out := job.Job
	if job.Error == nil {
		return out
	}
	out.Failure = string(job.Error.Code)
	if api.TokenOf(ctx) == nil && strings.Contains(job.Kind, ".") {
		out.Failure = job.Error.Message
	}
	return out
}
