package jobs

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"runtime/debug"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/control/server"
	"lunar/appliance/node/operation"
	"lunar/internal/clock"
)

const (
	repeatWait = 30 * time.Second // a repeated request waits so long for the first to end
	repeatPoll = 250 * time.Millisecond
	storeLimit = 5 * time.Minute // to store an outcome while the database is unavailable
	stopLimit  = 5 * time.Second // for interrupted work to end and store its outcome
	maxText    = 1024            // characters of a stored object name or error message
)

// activeRequest is a request that this node has admitted.
type activeRequest struct {
	server.JobRequest
	owner     string
	job       *operation.Job
	claim     records.Job
	interrupt context.CancelCauseFunc
}

// RunJob implements server.ClusterJobs.
func (svc *Service) RunJob(ctx context.Context, r server.JobRequest) (out api.JobDetail, first bool, err error) {
	owner, _ := operation.OwnerOf(ctx)
	id := jobID(owner, cmp.Or(r.Key, store.NewID()))
	stored, err := svc.get(ctx, id)
	if r.Refusal != nil && (errors.Is(err, store.ErrNotFound) || err == nil && stored.Fingerprint != r.Fingerprint) {
		return out, false, r.Refusal
	}
	if errors.Is(err, store.ErrNotFound) {
		a := &activeRequest{JobRequest: r, owner: owner}
		if out, first, err = svc.runFirst(ctx, a, id); first {
			return out, true, nil
		}
		stored = a.claim
	}
	if err != nil {
		return out, false, operation.APIError(err)
	}
	if stored.Owner != owner || stored.Fingerprint != r.Fingerprint {
		return out, false, api.Errorf(api.Invalid, "this %s was used for another request", api.IdempotencyHeader).
			WithHint("use a unique key for each change, such as a random UUID")
	}
	out, err = svc.awaitFirst(ctx, id, r.Async)
	return out, false, err
}

// runFirst claims the ID and does the work. If another request wins, a.claim is that one's record.
func (svc *Service) runFirst(ctx context.Context, a *activeRequest, id string) (_ api.JobDetail, won bool, err error) {
	work, err := svc.admit(ctx, a, id)
	if err != nil {
		return api.JobDetail{}, false, err
	}
	begun := svc.describe(a)
	if won, err = svc.claim(ctx, a, &begun); !won {
		svc.release(a)
		return api.JobDetail{}, false, err
	}
	if a.Async {
		go svc.complete(work, a) // Stop waits for it
		return begun, true, nil
	}
	return svc.complete(work, a), true, nil
}

// admit lists a request as a job and returns the context of its work. The caller must release it.
func (svc *Service) admit(ctx context.Context, a *activeRequest, id string) (context.Context, error) {
	svc.mu.Lock()
	defer svc.mu.Unlock()
	own := 0
	for other := range svc.active {
		if other.owner == a.owner {
			own++
		}
	}
	switch {
	case svc.stopped:
		return nil, operation.ErrStopping
	case len(svc.active) >= svc.limits.active || own >= svc.limits.activePerOwner:
		return nil, api.Errorf(api.Busy,
			"node %s is running %d jobs, %d of them for this caller, and cannot accept more",
			svc.deps.Local.Node, len(svc.active), own).
			WithHint("wait for them to finish, or cancel some: lunarctl job list")
	}
	if !a.Upload {
		ctx = context.WithoutCancel(ctx)
	}
	work, interrupt := context.WithCancelCause(ctx)
	a.interrupt = interrupt
	work, a.job = svc.deps.Local.StartRequest(work, id, a.Method, clip(a.Path))
	svc.active[a] = true
	svc.requests.Add(1)
	return work, nil
}

func (svc *Service) release(a *activeRequest) {
	svc.deps.Local.End(a.job)
	a.interrupt(nil)
	svc.mu.Lock()
	delete(svc.active, a)
	svc.mu.Unlock()
	svc.requests.Done()
}

func (svc *Service) describe(a *activeRequest) api.JobDetail {
	job := svc.deps.Local.Describe(a.job).Job
	job.Object = clip(job.Object)
	return api.JobDetail{Job: job}
}

// clip prepares a text for a record.
func clip(text string) string { return fmt.Sprintf("%.*s", maxText, server.MaskCredentials(text)) }

// claim creates the record. It outlasts the connection, or a record could be left without its work.
func (svc *Service) claim(ctx context.Context, a *activeRequest, begun *api.JobDetail) (won bool, err error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), operation.DatabaseTimeout)
	defer cancel()
	mine := records.Job{ID: begun.ID, Owner: a.owner, Fingerprint: a.Fingerprint, Attempt: store.NewID()}
	if mine.Detail, err = json.Marshal(begun); err != nil {
		return false, err
	}
	if err := svc.makeRoom(ctx, a.owner); err != nil {
		return false, err
	}
	a.claim, err = svc.deps.Table.Claim(ctx, mine)
	return err == nil && a.claim.Attempt == mine.Attempt, err
}

// complete does the work and stores its outcome. If the database is slow, it returns the outcome
// while the job stays listed until that is stored.
func (svc *Service) complete(ctx context.Context, a *activeRequest) api.JobDetail {
	result, err := svc.work(ctx, a)
	out := svc.describe(a)
	out.Ended = time.Now().UTC()
	if err == nil {
		out.State, out.Done, out.Result, out.Withheld = api.JobDone, out.Total, result.JSON, result.Withheld
	} else {
		out.State, out.Error = failure(err, context.Cause(ctx))
	}
	stored := make(chan struct{})
	go func() { // Stop waits for it
		defer close(stored)
		defer svc.release(a)
		svc.finish(context.WithoutCancel(ctx), a, out)
	}()
	select {
	case <-stored:
	case <-time.After(operation.DatabaseTimeout):
	}
	return out
}

// work survives a panic, as the HTTP server does for other requests.
func (svc *Service) work(ctx context.Context, a *activeRequest) (result server.JobResult, err error) {
	defer func() {
		if p := recover(); p != nil {
			svc.deps.Log.Error("a job panicked", "path", a.Path, "panic", p, "stack", string(debug.Stack()))
			err = api.Errorf(api.Failed, "internal error").WithHint("see the journal of node %s", svc.deps.Local.Node)
		}
	}()
	return a.Work(ctx)
}

// failure returns the state and error of work that returned err. cause is that of its context.
func failure(err, cause error) (api.JobState, *api.Error) {
	switch {
	case errors.Is(cause, operation.ErrCanceled):
		return api.JobCanceled, api.Errorf(api.Canceled, "the job was canceled: %s", clip(err.Error()))
	case errors.Is(cause, operation.ErrStopping):
		return api.JobFailed, api.Errorf(api.Unavailable, "the job's node was stopped: %s", clip(err.Error()))
	}
	e := &api.Error{Code: api.Failed, Message: err.Error()}
	errors.As(err, &e)
	return api.JobFailed, e.Reworded("%s", clip(e.Message)).WithHint("%s", clip(e.Hint))
}

// finish stores an outcome. It tries for storeLimit, or until the node stops.
func (svc *Service) finish(ctx context.Context, a *activeRequest, out api.JobDetail) {
	err := svc.storeOutcome(ctx, a, &out)
	for end := time.Now().Add(storeLimit); err != nil && time.Now().Before(end) && !svc.isStopped(); {
		time.Sleep(repeatPoll)
		err = svc.storeOutcome(ctx, a, &out)
	}
	if err != nil {
		svc.deps.Log.Warn("a job's outcome was not stored", "job", out.ID, "state", out.State, "error", err)
	}
}

func (svc *Service) storeOutcome(ctx context.Context, a *activeRequest, out *api.JobDetail) (err error) {
	ctx, cancel := context.WithTimeout(ctx, stopLimit)
	defer cancel()
	r := a.claim
	if a.Upload && out.State == api.JobFailed {
		return svc.deps.Table.Delete(ctx, r)
	}
	if r.Detail, err = json.Marshal(out); err != nil {
		return err
	}
	return svc.deps.Table.Replace(ctx, r)
}

// awaitFirst returns the job of a request that was repeated. Unless async, it waits for its end.
func (svc *Service) awaitFirst(ctx context.Context, id string, async bool) (api.JobDetail, error) {
	for end := time.Now().Add(repeatWait); ; {
		out, _, err := svc.recorded(ctx, id)
		switch {
		case errors.Is(err, store.ErrNotFound):
			return out, api.Errorf(api.Busy, "the first request with this key has just failed").WithHint("repeat it")
		case err != nil || async || out.State != api.JobRunning:
			return out, operation.APIError(err)
		case time.Now().After(end) || clock.Sleep(ctx, repeatPoll) != nil:
			return out, api.Errorf(api.Busy, "the first request with this key is still running on node %s", out.Node).
				WithHint("repeat it later, or follow it: lunarctl job wait %s", id)
		}
	}
}

func (svc *Service) isStopped() bool {
	svc.mu.Lock()
	defer svc.mu.Unlock()
	return svc.stopped
}

// Stop refuses new jobs and waits for the running ones until ctx ends. It then interrupts them and
// waits for at most stopLimit.
func (svc *Service) Stop(ctx context.Context) {
	svc.mu.Lock()
	svc.stopped = true
	svc.mu.Unlock()
	ended := make(chan struct{})
	go func() { svc.requests.Wait(); close(ended) }()
	select {
	case <-ended:
	case <-ctx.Done():
	}
	svc.mu.Lock()
	for a := range svc.active {
		a.interrupt(operation.ErrStopping)
	}
	svc.mu.Unlock()
	select {
	case <-ended:
	case <-time.After(stopLimit):
		svc.deps.Log.Warn("jobs have not ended; their outcome will be unknown")
	}
}
