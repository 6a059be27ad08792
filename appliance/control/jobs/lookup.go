package jobs

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/node/operation"
)

// sourceLimit is how long a list waits for the sources.
const sourceLimit = 2 * time.Second

// ListJobs implements server.ClusterJobs. Without all it needs no database.
func (svc *Service) ListJobs(ctx context.Context, all bool) ([]api.Job, error) {
	byID := map[string]api.Job{}
	for _, job := range svc.running(ctx) {
		byID[job.ID] = job.Job
	}
	if all {
		if err := svc.addRecorded(ctx, byID); err != nil {
			return nil, operation.APIError(err)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, sourceLimit)
	defer cancel()
	for _, source := range svc.sources {
		jobs, _ := source.Jobs(ctx)
		for i := range jobs {
			if all || jobs[i].State == api.JobRunning {
				byID[jobs[i].ID] = listed(ctx, &jobs[i])
			}
		}
	}
	out := make([]api.Job, 0, len(byID))
	for _, job := range byID {
		out = append(out, job)
	}
	slices.SortFunc(out, func(a, b api.Job) int { return a.Since.Compare(b.Since) })
	return out, nil
}

func (svc *Service) running(ctx context.Context) []operation.OwnedJob {
	return append(svc.deps.Local.Owned(), svc.deps.Nodes.Running(ctx)...)
}

// addRecorded adds the records that the caller may see.
func (svc *Service) addRecorded(ctx context.Context, byID map[string]api.Job) error {
	prefix := ""
	if owner, admin := operation.OwnerOf(ctx); !admin {
		prefix = ownerPrefix(owner)
	}
	stored, err := svc.deps.Table.List(ctx, prefix)
	if err != nil {
		return err
	}
	asked := nodeAnswers{}
	for i := range stored {
		if !maySee(ctx, stored[i].Owner) {
			continue
		}
		switch job, err := svc.resolve(ctx, &stored[i], asked); {
		case err == nil:
			byID[job.ID] = listed(ctx, &job)
		case !errors.Is(err, store.ErrNotFound):
			return err
		}
	}
	return nil
}

func maySee(ctx context.Context, owner string) bool {
	caller, admin := operation.OwnerOf(ctx)
	return admin || caller == owner
}

// Job implements server.ClusterJobs.
func (svc *Service) Job(ctx context.Context, id string) (api.JobDetail, error) {
	job, _, err := svc.find(ctx, id)
	return job, err
}

// find also returns the job's source, or nil for a job of a node.
func (svc *Service) find(ctx context.Context, id string) (api.JobDetail, Source, error) {
	job, err := svc.nodeJob(ctx, id)
	for i := 0; i < len(svc.sources) && api.CodeOf(err) == api.NotFound; i++ {
		jobs, listErr := svc.sources[i].Jobs(ctx)
		if at := slices.IndexFunc(jobs, func(j api.JobDetail) bool { return j.ID == id }); at >= 0 {
			return jobs[at], svc.sources[i], nil
		}
		err = cmp.Or(listErr, err)
	}
	return job, nil, err
}

func (svc *Service) nodeJob(ctx context.Context, id string) (api.JobDetail, error) {
	out, owner, err := svc.recorded(ctx, id)
	if err != nil { // work whose caller waits for it has no record
		if job, ok := findJob(svc.running(ctx), id); ok {
			out, owner, err = api.JobDetail{Job: job.Job}, job.Owner, nil
		}
	}
	if errors.Is(err, store.ErrNotFound) || err == nil && !maySee(ctx, owner) {
		return api.JobDetail{}, api.Errorf(api.NotFound, "this caller has no job %.64q", id).
			WithHint("an outcome is kept for a day, and only if the request had a key or asked for a job")
	}
	if api.TokenOf(ctx) != nil && !strings.HasPrefix(owner, operation.TokenOwner) {
		withholdOutcome(&out)
	}
	return out, operation.APIError(err)
}

// withholdOutcome keeps from a token what may be the answer of a call that stays with the socket.
func withholdOutcome(job *api.JobDetail) {
	const reason = "the job was started locally on a node, and its outcome is only available over the socket"
	if job.Result != nil {
		job.Result, job.Withheld = nil, reason
	}
	if job.Error != nil && job.State != api.JobUnknown {
		job.Error = api.Errorf(job.Error.Code, reason)
	}
}

// CancelJob implements server.ClusterJobs.
func (svc *Service) CancelJob(ctx context.Context, id string) error {
	job, source, err := svc.find(ctx, id)
	switch {
	case err != nil:
		return err
	case source != nil:
		return source.CancelJob(ctx, id)
	case job.State == api.JobUnknown:
		return job.Error
	case job.State != api.JobRunning:
		return nil
	case job.Node == svc.deps.Local.Node:
		return svc.deps.Local.Cancel(id)
	}
	return svc.deps.Nodes.Cancel(ctx, job.Node, id)
}

func findJob(jobs []operation.OwnedJob, id string) (operation.OwnedJob, bool) {
	i := slices.IndexFunc(jobs, func(job operation.OwnedJob) bool { return job.ID == id })
	if i < 0 {
		return operation.OwnedJob{}, false
	}
	return jobs[i], true
}

func (svc *Service) get(ctx context.Context, id string) (records.Job, error) {
	ctx, cancel := context.WithTimeout(ctx, operation.DatabaseTimeout)
	defer cancel()
	return svc.deps.Table.Get(ctx, id)
}

// recorded returns the present state of a job that has a record, or store.ErrNotFound.
func (svc *Service) recorded(ctx context.Context, id string) (out api.JobDetail, owner string, err error) {
	r, err := svc.get(ctx, id)
	if err == nil {
		out, err = svc.resolve(ctx, &r, nodeAnswers{})
	}
	return out, r.Owner, err
}

// nodeAnswers caches the nodes' job lists. They must be asked for after the records were read.
type nodeAnswers map[string]nodeAnswer

type nodeAnswer struct {
	jobs   []operation.OwnedJob
	silent bool
}

// resolve returns the present state of a record's job. It asks the node if there is no outcome.
func (svc *Service) resolve(ctx context.Context, r *records.Job, asked nodeAnswers) (api.JobDetail, error) {
	out := detailOf(r)
	if out.State != api.JobRunning {
		return out, nil
	}
	answer, ok := asked[out.Node]
	if !ok {
		answer = svc.ask(ctx, out.Node)
		asked[out.Node] = answer
	}
	if answer.silent {
		return out, nil
	}
	if job, ok := findJob(answer.jobs, r.ID); ok {
		return api.JobDetail{Job: job.Job}, nil
	}
	now, err := svc.get(ctx, r.ID) // it may have ended since r was read
	switch {
	case err != nil:
		return out, err
	case now.Revision != r.Revision:
		return detailOf(&now), nil
	}
	return withUnknownOutcome(out.Job), nil
}

func (svc *Service) ask(ctx context.Context, node string) nodeAnswer {
	if node == svc.deps.Local.Node {
		return nodeAnswer{jobs: svc.deps.Local.Owned()}
	}
	jobs, err := svc.deps.Nodes.RunningOn(ctx, node)
	return nodeAnswer{jobs, err != nil}
}
