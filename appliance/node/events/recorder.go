package events

import (
	"cmp"
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/oldwording"
	"lunar/appliance/internal/secret"
	"lunar/appliance/node/operation"
)

// Deps holds the arguments of NewRecorder.
type Deps struct {
	Log      *slog.Logger
	DB       *cluster.DB
	Counters *Counters
}

// Recorder writes events to this node's log and to the cluster's operation log.
type Recorder struct {
	log      *slog.Logger
	db       *cluster.DB
	counters *Counters

	queue    *writeQueue[records.Event] // of RecordAsync
	audit    map[string]*auditSection   // by name
	blocked  RateLimit                  // of sectionBlocked
	volumeID atomic.Pointer[func(name string) string]
}

// NewRecorder returns a Recorder. It starts no goroutine.
func NewRecorder(d Deps) *Recorder {
	rec := &Recorder{log: d.Log, db: d.DB, counters: d.Counters}
	rec.audit = rec.newAuditSections()
	rec.queue = newWriteQueue(queueLimits{waiting: maxQueuedEvents, batch: 1},
		func(ctx context.Context, id string, one []records.Event) error {
			return rec.db.AppendOnce(ctx, id, one[0])
		})
	return rec
}

// ResolveVolumes makes later events carry their volume's ID, by which a volume's token finds them.
func (rec *Recorder) ResolveVolumes(idOf func(name string) string) { rec.volumeID.Store(&idOf) }

func (rec *Recorder) stamp(e *records.Event) {
	e.Time = time.Now().UTC()
	e.Severity = cmp.Or(e.Severity, severityOf(e.Kind))
	if idOf := rec.volumeID.Load(); idOf != nil && e.Volume != "" {
		e.VolumeID = (*idOf)(e.Volume)
	}
}

// maxQueuedEvents bounds the queue of RecordAsync. Further events reach only this node's log.
const maxQueuedEvents = 256

// Record logs an event and appends it to the operation log, even if ctx has ended. A failure is
// only logged, because it must not fail the operation itself.
func (rec *Recorder) Record(ctx context.Context, e records.Event) {
	rec.counters.CountEvent(e.Kind)
	rec.stamp(&e)
	e.By = api.AuthorOf(ctx)
	rec.log.Info(e.Text, "event", e.Kind, "volume", e.Volume, "target", e.Target, "by", e.By)
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), operation.DatabaseTimeout)
	defer cancel()
	if err := rec.db.Append(ctx, e); err != nil {
		rec.log.Warn("the event was not recorded", "error", err)
	}
}

// RecordAsync logs an event and queues it for the operation log, without an author. It does not
// wait for the database.
func (rec *Recorder) RecordAsync(ctx context.Context, e records.Event) {
	rec.LogOnly(ctx, e)
	rec.stamp(&e)
	if !rec.queue.add(e) {
		rec.log.Warn("the event was not recorded: the queue is full")
	}
}

// LogOnly writes an event to this node's log, and not to the operation log.
func (rec *Recorder) LogOnly(_ context.Context, e records.Event) {
	rec.counters.CountEvent(e.Kind)
	rec.log.Info(e.Text, "event", e.Kind, "volume", e.Volume, "epoch", e.Epoch)
}

// Events calls fn with each event, oldest first. With follow it waits for new events until ctx ends.
func (rec *Recorder) Events(ctx context.Context, follow bool, fn func(api.Event) error) error {
	past, revision, err := rec.db.Events(ctx)
	if err != nil {
		return operation.APIError(err)
	}
	for i := range past {
		if err := fn(ToAPI(past[i])); err != nil {
			return err
		}
	}
	if !follow {
		return nil
	}
	return rec.db.Follow(ctx, revision, func(e records.Event) error { return fn(ToAPI(e)) })
}

// ToAPI converts an event of the database to the API's form.
func ToAPI(e records.Event) api.Event {
	out := api.Event{
		Time: e.Time, Node: e.Node, Kind: e.Kind, Volume: e.Volume, Target: e.Target,
		Epoch: e.Epoch, Reason: e.Reason, By: e.By, VolumeID: e.VolumeID, Seq: e.Revision,
		Severity: api.Severity(e.Severity), Schedule: e.Schedule, Unlisted: e.Unlisted,
		Text: secret.WithoutHookCommand(e.Text),
	}
	oldwording.CompleteEvent(&out) // Until 0.10: 0.8 stores only the text.
	out.Severity = cmp.Or(out.Severity, api.Severity(severityOf(e.Kind)))
	// The log stores only the text. Without a cause it may be about something else, such as an election.
	if reason := api.ParseReason(e.Reason); len(reason.Causes) > 0 {
		out.StateReason = reason
	}
	return out
}
