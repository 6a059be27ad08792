package daemon

import (
	"context"
	"errors"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	systemd "github.com/coreos/go-systemd/v22/daemon"

	"lunar/appliance/api"
	"lunar/appliance/cluster/members"
	"lunar/appliance/control/server"
	"lunar/appliance/internal/listen"
	"lunar/appliance/node/lease"
	"lunar/appliance/node/networks"
	"lunar/appliance/node/operation"
)

// slowStart is how long a node waits for the cluster database before its control API says so.
const slowStart = time.Second

var (
	errStopped = errors.New("stopped while waiting")
	errLeaving = errors.New("told to leave the cluster")
)

// databaseWait keeps a node manageable while it waits for the cluster database, which an evicted
// node does forever. The control API reports the reason and accepts a forced leave, and a signal
// ends the wait.
type databaseWait struct {
	d       *Daemon
	stop    <-chan struct{} // closed at the first signal
	evicted atomic.Bool

	oldNodes atomic.Pointer[error] // why awaitOldNodes waits

	api      *http.Server // nil if the wait was shorter than slowStart
	listener net.Listener
	serving  sync.WaitGroup

	done chan struct{} // closed when the start has ended and err is set
	err  error
}

func (s *databaseWait) openDatabase(ctx context.Context) error {
	waiting, interrupt := context.WithCancelCause(ctx)
	var attending sync.WaitGroup
	attending.Go(func() { s.serveWhileWaiting(waiting, interrupt) })
	err := s.d.openDatabase(waiting)
	if err == nil {
		err = s.awaitOldNodes(waiting)
	}
	if errors.Is(err, members.ErrEvicted) {
		s.stayEvicted(waiting)
	} else if err != nil {
		s.d.reportFailedStart(waiting, err)
	}
	interrupt(nil)
	attending.Wait()
	if s.listener != nil {
		s.api.SetKeepAlivesEnabled(false)
		_ = s.listener.Close()
	}
	switch cause := context.Cause(waiting); {
	case errors.Is(cause, errStopped):
		return cause
	case errors.Is(cause, errLeaving):
		return s.leave(ctx)
	}
	return err
}

// serveWhileWaiting serves the control API after slowStart, and passes a signal on, until ctx ends.
func (s *databaseWait) serveWhileWaiting(ctx context.Context, interrupt context.CancelCauseFunc) {
	for slow := time.After(slowStart); ctx.Err() == nil; {
		select {
		case <-slow:
			s.serve(func(context.Context) error { //nolint:contextcheck // handlers use the context of their request
				if interrupt(errLeaving); !errors.Is(context.Cause(ctx), errLeaving) {
					return api.Errorf(api.Busy, "the node has just stopped waiting for its cluster").WithHint("try again")
				}
				<-s.done
				return operation.APIError(s.err)
			})
		case <-s.stop:
			interrupt(errStopped)
		case <-ctx.Done():
		}
	}
}

func (s *databaseWait) serve(leave func(context.Context) error) {
	l, err := listen.Unix(s.d.config.Socket)
	if err != nil {
		s.d.log.Warn("cannot serve the control API while waiting for the cluster database", "error", err)
		return
	}
	s.listener, s.api = l, &http.Server{Handler: server.Waiting(s.refusal, leave, s.d.log), ReadHeaderTimeout: apiLimit}
	s.serving.Go(func() { _ = s.api.Serve(l) })
}

// refusal returns the error for API calls during the wait. Its code is Unreachable, because callers
// can do no more with this node than with a stopped one.
func (s *databaseWait) refusal() error {
	name := s.d.config.Node.Name
	if s.evicted.Load() {
		return api.Errorf(api.Unreachable, "node %s was evicted from its cluster and serves nothing", name).
			WithHint(lease.EvictedAdvice)
	}
	if cause := s.oldNodes.Load(); cause != nil {
		return api.Errorf(api.Unreachable, "node %s serves nothing: %v", name, *cause)
	}
	hint := "quorum is required: a majority of the voters must be up and able to reach each other"
	if change := networks.NewFabric(&s.d.config, s.d.log).AddressChange(context.Background()); change != "" {
		hint += "; " + change
	}
	return api.Errorf(api.Unreachable, "node %s is starting: waiting for the cluster database", name).
		WithHint("%s", hint)
}

// stayEvicted waits until ctx ends. It reports the start as done, or the machine's boot would wait.
func (s *databaseWait) stayEvicted(ctx context.Context) {
	s.evicted.Store(true)
	s.d.log.Error("this node was evicted from its cluster and serves nothing. " + lease.EvictedAdvice)
	s.d.notify.status("Evicted from its cluster: %s", lease.EvictedAdvice)
	s.d.notify.send(systemd.SdNotifyReady)
	s.d.notify.feedWatchdog(ctx, func(context.Context, time.Duration) error { return nil })
	<-ctx.Done()
}

// leave forgets the cluster and opens a standalone database.
func (s *databaseWait) leave(ctx context.Context) error {
	if s.d.db != nil {
		if err := s.d.db.Close(); err != nil {
			return err
		}
	}
	if _, err := members.Forget(s.d.config.StateDir); err != nil && !errors.Is(err, members.ErrAlone) {
		return err
	}
	return s.d.openDatabase(ctx)
}

// finish answers a leave with the result of the start, so that the next call finds the whole API.
func (s *databaseWait) finish(ctx context.Context, err error) {
	s.err = err
	close(s.done)
	ctx, cancel := context.WithTimeout(ctx, apiLimit)
	defer cancel()
	if s.api != nil && s.api.Shutdown(ctx) != nil {
		_ = s.api.Close()
	}
	s.serving.Wait()
}
