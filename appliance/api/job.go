package api

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"time"
)

// JobState says whether a job has ended, and how.
type JobState string

// The states of a job.
const (
	JobRunning  JobState = "running"
	JobDone     JobState = "done"
	JobFailed   JobState = "failed"
	JobCanceled JobState = "canceled"
	JobUnknown  JobState = "unknown" // its node was lost before it recorded the outcome
)

// Job is a long operation, or a request that was sent with a key or for an asynchronous answer.
type Job struct {
	Kind   string    `json:"kind"`            // such as image.create, or the request's method
	Object string    `json:"object"`          // VOLUME/PATH, a device, or the request's path
	Done   int64     `json:"done,omitempty"`  // bytes
	Total  int64     `json:"total,omitempty"` // bytes; 0: progress is unknown
	Since  time.Time `json:"since"`           // when it began

	ID    string    `json:"id,omitempty"`   // valid at every node
	Node  string    `json:"node,omitempty"` // the node that does the work
	By    string    `json:"by,omitempty"`   // who asked for it
	State JobState  `json:"state,omitempty"`
	Ended time.Time `json:"ended,omitzero"`

	WaitsFor string `json:"waitsFor,omitempty"` // "memory" while other jobs and uploads have it

	Failure string `json:"failure,omitempty"` // in lists: the error's message, or only its code
}

// JobDetail is a job with its outcome.
type JobDetail struct {
	Job
	Result   json.RawMessage `json:"result,omitempty"`   // the answer; of a stream, its last line
	Withheld string          `json:"withheld,omitempty"` // why the Result was not kept
	Error    *Error          `json:"error,omitempty"`    // unless it is running or done
}

// Jobs lists the running jobs of all nodes, oldest first.
func (c *monitorClient) Jobs(ctx context.Context) ([]Job, error) {
	return call[[]Job](ctx, &c.requestSender, http.MethodGet, "/v1/jobs", nil)
}

// AllJobs is like Jobs, but adds those of the caller that have ended.
func (c *monitorClient) AllJobs(ctx context.Context) ([]Job, error) {
	return call[[]Job](ctx, &c.requestSender, http.MethodGet, "/v1/jobs?all=true", nil)
}

// Job returns a job's progress or outcome. Only an administrator sees other callers' jobs.
func (c *monitorClient) Job(ctx context.Context, id string) (JobDetail, error) {
	return call[JobDetail](ctx, &c.requestSender, http.MethodGet, jobPath(id), nil)
}

// CancelJob asks a job to stop. It does not wait, and work that cannot stop safely is completed.
// Only an administrator cancels other callers' jobs.
func (c *monitorClient) CancelJob(ctx context.Context, id string) error {
	return c.do(ctx, http.MethodDelete, jobPath(id), nil, nil)
}

func jobPath(id string) string { return "/v1/jobs/" + url.PathEscape(id) }
