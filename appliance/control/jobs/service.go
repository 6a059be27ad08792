// Package jobs lets every node answer for the long work of all nodes, and makes a repeated request
// harmless.
//
// A request with an idempotency key, or one that asks for an asynchronous answer, runs as a job
// with a record in the cluster database (run.go). Its node
//
//  1. adds the job to its operation.JobList,
//  2. creates the record, which at most one node can do,
//  3. does the work,
//  4. stores the outcome in the record, and
//  5. removes the job from its list.
//
// If a record still has no outcome after its node was seen not to list the job, the outcome is
// unknown (lookup.go). Nobody repeats such work. Progress is never stored: the node is asked for it
// (nodes.go). expire.go bounds the records.
//
// The caller runs RunSweeper, and calls Stop before it stops the parts that do the work.
package jobs

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"log/slog"
	"sync"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/secret"
	"lunar/appliance/node/operation"
)

// Nodes reaches the job lists of the other nodes.
type Nodes interface {
	// Running returns the jobs of all other nodes that answer.
	Running(ctx context.Context) []operation.OwnedJob
	// RunningOn returns a node's jobs. A node that is lost has none; one that is in the cluster but
	// does not answer gives an error.
	RunningOn(ctx context.Context, node string) ([]operation.OwnedJob, error)
	Cancel(ctx context.Context, node, id string) error
}

// Source has jobs that outlive their node, in records of its own. It shows only the jobs that the caller may see.
type Source interface {
	Jobs(ctx context.Context) ([]api.JobDetail, error)
	CancelJob(ctx context.Context, id string) error
}

// Register adds a source. Call it before the first request.
func (svc *Service) Register(s Source) { svc.sources = append(svc.sources, s) }

// Deps holds the arguments of NewService.
type Deps struct {
	Log   *slog.Logger
	Table records.JobTable
	Local *operation.JobList
	Nodes Nodes
}

// Service implements server.ClusterJobs.
type Service struct {
	deps    Deps
	limits  jobLimits
	sources []Source

	requests sync.WaitGroup
	trimming sync.Mutex // one request trims for all

	mu      sync.Mutex // guards what follows
	active  map[*activeRequest]bool
	stopped bool
}

// jobLimits bounds the requests that run on a node, and the records in the cluster.
type jobLimits struct {
	active, activePerOwner int
	kept, keptPerOwner     int
	slack                  int // records beyond a limit, so that trimming is rare
}

// NewService returns a Service. It starts no goroutine.
func NewService(d Deps) *Service {
	return &Service{
		deps:   d,
		limits: jobLimits{active: 256, activePerOwner: 128, kept: 4000, keptPerOwner: 1000, slack: 100},
		active: map[*activeRequest]bool{},
	}
}

// ownerPrefix returns the beginning of the IDs of an owner's records.
func ownerPrefix(owner string) string { return fmt.Sprintf("%.4x", sha256.Sum256([]byte(owner))) }

// jobID returns the ID of the request that an owner has sent with a key.
func jobID(owner, key string) string {
	return fmt.Sprintf("%s%.10x", ownerPrefix(owner), sha256.Sum256([]byte(owner+"\x00"+key)))
}

// detailOf decodes a record. The outcome of a damaged one is unknown.
func detailOf(r *records.Job) (out api.JobDetail) {
	if json.Unmarshal(secret.WithoutHookCommands(r.Detail), &out) != nil {
		return withUnknownOutcome(api.Job{ID: r.ID})
	}
	return out
}

func withUnknownOutcome(job api.Job) api.JobDetail {
	job.State = api.JobUnknown
	return api.JobDetail{Job: job, Error: api.Errorf(api.OutcomeUnknown,
		"the outcome of %s %s is unknown: node %s was lost or cut off before it recorded one", job.Kind, job.Object, job.Node).
		WithHint("check whether the change was made; if not, request it again with a new key")}
}
