package operation

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/store"
	"lunar/internal/memory"
)

// ErrCanceled is the cause of a job's context after JobList.Cancel.
var ErrCanceled = api.Errorf(api.Canceled, "the job was canceled")

// JobList tracks this node's long operations in progress. The zero value is ready to use.
type JobList struct {
	Node string       // this node's name
	Log  *slog.Logger // may be nil

	mu  sync.Mutex // guards all, and the fields of its jobs
	all []*Job     // the oldest first
}

// Job is one long operation and its progress.
type Job struct {
	info    api.Job
	owner   string
	cancel  context.CancelCauseFunc // nil: it cannot be canceled
	users   int                     // calls of End that are due
	waits   int                     // for memory, now
	unnamed bool                    // it is a request whose work has not called Start
	done    atomic.Int64            // bytes
}

// OwnedJob is a job and the caller who asked for it. Nodes send it to each other.
type OwnedJob struct {
	api.Job
	Owner string `json:"owner"`
}

// OwnerOf identifies the caller in ctx, and reports whether it may manage the jobs of others.
func OwnerOf(ctx context.Context) (owner string, admin bool) {
	if t := api.TokenOf(ctx); t != nil {
		return TokenOwner + t.ID, t.Role == api.TokenAdmin && !t.Limited()
	}
	return "user " + api.AuthorOf(ctx), true
}

// TokenOwner begins the owner of each job that a token has asked for.
const TokenOwner = "token "

type requestJobKey struct{}

type firstJobKey struct{}

// WithFirstJob returns a context that makes Start store the first job below it in first.
func WithFirstJob(ctx context.Context, first *atomic.Pointer[Job]) context.Context {
	return context.WithValue(ctx, firstJobKey{}, first)
}

// Start adds a job of total bytes, 0 if the size is unknown. The work must use the returned
// context, which Cancel and End end. The caller must call End.
//
// The first Start below StartRequest adds no job: it names that of the request and shares it.
func (l *JobList) Start(ctx context.Context, kind, object string, total int64) (context.Context, *Job) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if job, ok := ctx.Value(requestJobKey{}).(*Job); ok && job.unnamed && job.users > 0 {
		job.info.Kind, job.info.Object, job.info.Total = kind, object, total
		job.unnamed = false
		job.users++
		return ctx, job
	}
	job := l.add(api.Job{ID: store.NewID(), Kind: kind, Object: object, Total: total})
	if first, ok := ctx.Value(firstJobKey{}).(*atomic.Pointer[Job]); ok {
		first.CompareAndSwap(nil, job)
	}
	ctx = l.bind(ctx, job)
	return ctx, job
}

// StartRequest is Start for a whole request of the API, under a given ID.
func (l *JobList) StartRequest(ctx context.Context, id, kind, object string) (context.Context, *Job) {
	l.mu.Lock()
	defer l.mu.Unlock()
	job := l.add(api.Job{ID: id, Kind: kind, Object: object})
	job.unnamed = true
	return context.WithValue(l.bind(ctx, job), requestJobKey{}, job), job
}

// Begin is Start for work that cannot be canceled.
func (l *JobList) Begin(kind, object string, total int64) *Job {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.add(api.Job{ID: store.NewID(), Kind: kind, Object: object, Total: total})
}

func (l *JobList) add(info api.Job) *Job {
	info.Node, info.State, info.Since = l.Node, api.JobRunning, time.Now().UTC()
	job := &Job{info: info, users: 1}
	l.all = append(l.all, job)
	return job
}

// bind gives the job to the caller in ctx, and returns the context of its work.
func (l *JobList) bind(ctx context.Context, job *Job) context.Context {
	job.info.By = api.AuthorOf(ctx)
	job.owner, _ = OwnerOf(ctx)
	ctx, job.cancel = context.WithCancelCause(ctx)
	return memory.WithWaitObserver(ctx, func() func() { return l.beginMemoryWait(job) })
}

// ShowMemoryWaits is for work that has no job yet. It returns a context that lists each wait for memory as a job.
func (l *JobList) ShowMemoryWaits(ctx context.Context, kind, object string) context.Context {
	return memory.WithWaitObserver(ctx, func() func() {
		job := l.Begin(kind, object, 0)
		l.beginMemoryWait(job)
		return func() { l.End(job) }
	})
}

func (l *JobList) beginMemoryWait(job *Job) (end func()) {
	l.mu.Lock()
	job.waits++
	info := job.info
	l.mu.Unlock()
	if l.Log != nil {
		l.Log.Warn("a job waits for memory that other jobs and uploads are using", "job", info.ID, "kind", info.Kind,
			"object", info.Object)
	}
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		job.waits--
	}
}

// End removes a job from the list.
func (l *JobList) End(job *Job) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if job.users--; job.users > 0 {
		return
	}
	l.all = slices.DeleteFunc(l.all, func(o *Job) bool { return o == job })
	if job.cancel != nil {
		job.cancel(nil)
	}
}

// Cancel ends the context of a job. It does nothing if the job has ended.
func (l *JobList) Cancel(id string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, job := range l.all {
		if job.info.ID != id {
			continue
		}
		if job.cancel == nil {
			return api.Errorf(api.Refused, "%s of %s cannot be canceled", job.info.Kind, job.info.Object)
		}
		job.cancel(ErrCanceled)
	}
	return nil
}

// Owned returns the jobs under way with their owners, the oldest first.
func (l *JobList) Owned() []OwnedJob {
	l.mu.Lock()
	defer l.mu.Unlock()
	out := make([]OwnedJob, len(l.all))
	for i, job := range l.all {
		out[i] = job.describe()
	}
	return out
}

// Describe returns the present state of a job.
func (l *JobList) Describe(job *Job) OwnedJob {
	l.mu.Lock()
	defer l.mu.Unlock()
	return job.describe()
}

func (job *Job) describe() OwnedJob {
	out := OwnedJob{job.info, job.owner}
	out.Done = job.done.Load()
	if job.waits > 0 {
		out.WaitsFor = "memory"
	}
	return out
}

// List returns the jobs under way, the oldest first.
func (l *JobList) List() []api.Job {
	out := []api.Job{}
	for _, job := range l.Owned() {
		out = append(out, job.Job)
	}
	return out
}

// SetTotal sets the size of a job in bytes, once it is known.
func (l *JobList) SetTotal(job *Job, total int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	job.info.Total = total
}

// Reached advances the progress of a sequential operation to off. It never moves it back.
func (job *Job) Reached(off int64) {
	for old := job.done.Load(); old < off && !job.done.CompareAndSwap(old, off); old = job.done.Load() {
	}
}

// SetDone sets how many bytes the operation has done.
func (job *Job) SetDone(bytes int64) { job.done.Store(bytes) }
