package alerts

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/members"
	"lunar/appliance/cluster/records"
	"lunar/appliance/service/problemkind"
	"lunar/internal/durable"
)

const (
	outageFileName = "alerts.json" // in the state directory
	// probeLimit bounds a query of the database or of the other nodes.
	probeLimit = 3 * time.Second
	// startRetry is the least time between two attempts to report a failed start.
	startRetry = time.Minute
)

// outageFile holds what a node needs to report that it has no database.
type outageFile struct {
	Channels   []records.AlertChannel `json:"channels,omitempty"`
	Journal    alertJournal           `json:"journal"`
	StartTried time.Time              `json:"startTried,omitzero"`

	path   string
	stored []byte
}

// readOutageFile returns an empty outageFile if there is none that it can read.
func readOutageFile(stateDir string, log *slog.Logger) *outageFile {
	f, path := &outageFile{}, filepath.Join(stateDir, outageFileName)
	data, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(data, f)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		log.Warn("cannot read the local copy of the alert channels; ignoring it", "file", path, "error", err)
		f = &outageFile{}
	}
	f.path, f.stored = path, encode(f)
	return f
}

// save writes the file if it has changed.
func (f *outageFile) save() error {
	data := encode(f)
	if bytes.Equal(data, f.stored) {
		return nil
	}
	err := durable.ReplaceFile(f.path, data, durable.Private)
	if err == nil {
		f.stored = data
	}
	return err
}

// outageState is a node's answer to outageCall.
type outageState struct {
	Affected bool `json:"affected"` // it has no database, and has channels
	Reported bool `json:"reported"` // its alert about that is active
}

// outageWatcher reports that the database does not work.
type outageWatcher struct {
	*Service
	planner *deliveryPlanner
	file    *outageFile
}

func (w *outageWatcher) step(ctx context.Context, observe bool) []*deliveryAttempt {
	f := w.file
	w.planner.update(&f.Journal, f.Channels)
	if observe {
		problems := w.probe(ctx)
		if ctx.Err() != nil {
			return nil
		}
		w.planner.update(&f.Journal, f.Channels)
		w.planner.observe(&f.Journal, problems, nil, time.Now())
	}
	due := w.planner.due(&f.Journal, f.Channels, time.Now())
	if len(due) > 0 {
		return due // before the file is written: its disk may hang
	}
	if err := f.save(); err != nil {
		w.deps.Log.Warn("cannot save the local copy of the alert channels", "error", err)
	}
	return nil
}

// probe refreshes the copy of the channels, and returns the outage if this node has to report one.
func (w *outageWatcher) probe(ctx context.Context) []api.Problem {
	limited, cancel := context.WithTimeout(ctx, probeLimit)
	defer cancel()
	channels, err := w.store.Channels(limited)
	if err == nil {
		w.file.Channels = channels
		if last := w.journalError.Load(); last != nil {
			err = *last
		}
	}
	select {
	case <-w.deps.DB.Evicted():
		w.file.Channels = nil
	default:
	}
	state := outageState{Affected: err != nil && len(w.file.Channels) > 0, Reported: len(w.file.Journal.Active) > 0}
	w.outage.Store(&state)
	if !state.Affected || !state.Reported && w.anotherReports(ctx) {
		return nil
	}
	text := fmt.Sprintf("node %s cannot use the cluster database, so nothing can be changed and volumes may pause: %v", w.deps.Node, err)
	return outageProblem(w.deps.Node, text, w.deps.DB.InCluster() != "")
}

// anotherReports reports whether a node within reach has reported the outage or is going to.
func (w *outageWatcher) anotherReports(ctx context.Context) bool {
	for _, r := range outageCall.OnEach(ctx, w.deps.Peers, w.others(), nil) {
		if r.Err == nil && r.Value.Affected && (r.Value.Reported || r.Peer.Name < w.deps.Node) {
			return true
		}
	}
	return false
}

func outageProblem(node, text string, inCluster bool) []api.Problem {
	kind := problemkind.DatabaseLostAlone
	if inCluster {
		kind = problemkind.DatabaseLost
	}
	return []api.Problem{kind.Newf(problemkind.Subject{Name: node}, "%s", text)}
}

// ReportFailedStart reports that a node does not start because its database does not open, and
// waits for the deliveries. Further failed starts send nothing new. Service.Run reports the end.
func ReportFailedStart(ctx context.Context, node, stateDir string, log *slog.Logger, cause error) error {
	f, now := readOutageFile(stateDir, log), time.Now()
	if len(f.Channels) == 0 || now.Sub(f.StartTried).Abs() < startRetry {
		return nil
	}
	keys, err := members.ReadKeyring(stateDir)
	if err != nil {
		return err
	}
	p := newPlanner(0)
	p.update(&f.Journal, f.Channels)
	text := fmt.Sprintf("node %s cannot start: %v", node, cause)
	p.observe(&f.Journal, outageProblem(node, text, keys.InCluster() != ""), nil, now)
	f.StartTried = now
	if err := f.save(); err != nil {
		return err // every restart would send the message again
	}
	due := p.due(&f.Journal, f.Channels, now)
	var all sync.WaitGroup
	for _, d := range due {
		all.Go(func() { d.outcome = send(ctx, keys, d.channel, addressed(d.message, keys.InCluster(), node)) })
	}
	all.Wait()
	for _, d := range due {
		logOutcome(log, d.channel, d.outcome)
		p.finish(d, now)
	}
	p.update(&f.Journal, f.Channels)
	return f.save()
}
