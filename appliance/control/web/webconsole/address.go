package webconsole

import (
	"context"
	"errors"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/config"
	"lunar/internal/clock"
	"lunar/internal/durable"
)

// addressFile, in the state directory, has the address that SetWeb was given.
const addressFile = "web-address"

// addressAtStart returns the configured address, or else the stored one.
func (w *Service) addressAtStart() string {
	if w.deps.Config.Address != "" {
		return w.deps.Config.Address
	}
	text, err := os.ReadFile(filepath.Join(w.deps.StateDir, addressFile))
	address := strings.TrimSpace(string(text))
	if err == nil {
		err = w.checkAddress(address)
	}
	if err == nil {
		return address
	}
	if !errors.Is(err, fs.ErrNotExist) {
		w.deps.Log.Error("the web console stays off until `lunarctl web enable` is run again", "error", err)
	}
	return ""
}

func (w *Service) checkAddress(address string) error {
	wanted := w.deps.Config
	wanted.Address = address
	remote := w.deps.API
	remote.Address = *w.apiAddress.Load()
	if problem := config.CheckWebAddress(wanted, remote); problem != "" {
		return api.Errorf(api.Invalid, "the console cannot use the address %q: %s", address, problem).
			WithHint("specify ADDRESS:PORT, such as [::]:9443 or 127.0.0.1:9443")
	}
	return nil
}

// current returns the console's settings with the address that it has now.
func (w *Service) current() *config.Web {
	current := w.deps.Config
	current.Address = *w.address.Load()
	return &current
}

// addressSwitch asks Serve to move the console.
type addressSwitch struct {
	address string
	done    chan error
}

// SetWeb implements server.Web. After an error the console is where it was.
func (w *Service) SetWeb(ctx context.Context, r api.SetWeb) (api.Web, error) {
	if err := w.checkAddress(r.Address); err != nil {
		return api.Web{}, err
	}
	if configured := w.deps.Config.Address; configured == r.Address && configured != "" {
		return w.Web(ctx)
	} else if configured != "" {
		return api.Web{}, api.Errorf(api.Refused, "the configuration sets web.address to %s", configured).
			WithHint("change or remove that line, and restart lunard")
	}
	s := addressSwitch{address: r.Address, done: make(chan error, 1)}
	select {
	case w.switches <- s:
	case <-ctx.Done():
		return api.Web{}, ctx.Err()
	}
	if err := <-s.done; err != nil {
		return api.Web{}, err
	}
	event := records.Event{Kind: "web.enable",
		Text: "the web console of node " + w.deps.Node + " is on, at " + r.Address}
	if r.Address == "" {
		event = records.Event{Kind: "web.disable", Text: "the web console of node " + w.deps.Node + " is off"}
	}
	w.deps.Events.RecordAsync(ctx, event)
	return w.Web(ctx)
}

// Serve serves the console whenever it is on, until ctx ends.
func (w *Service) Serve(ctx context.Context, calls http.Handler) {
	stop, failed := w.start(ctx, calls)
	defer func() { stop() }()
	for {
		var s addressSwitch
		select {
		case <-ctx.Done():
			return
		case m := <-w.apiMoves:
			if w.moveAPI(m, stop) {
				stop, failed = w.start(ctx, calls)
			}
			close(m.done)
			continue
		case s = <-w.switches:
		}
		before := *w.address.Load()
		if s.address == before && failed == nil {
			s.done <- storeAddress(w.deps.StateDir, s.address)
			continue
		}
		moveTo := func(address string) {
			w.endSessions()
			stop()
			w.address.Store(&address)
			stop, failed = w.start(ctx, calls)
		}
		var err error
		if moveTo(s.address); failed != nil {
			err = api.Errorf(api.Refused, "the console cannot listen at %s: %v", s.address, failed).
				WithHint("specify a free port with --address, or the remote API's address to share its port")
		} else {
			err = storeAddress(w.deps.StateDir, s.address)
		}
		if err != nil {
			moveTo(before)
		}
		s.done <- err
	}
}

func (w *Service) endSessions() {
	if at, site, _ := w.serving(); at != nil {
		site.EndSessions()
	}
}

func storeAddress(stateDir, address string) error {
	return durable.ReplaceFile(filepath.Join(stateDir, addressFile), []byte(address+"\n"), durable.Private)
}

// start serves at the current address until stop is called. It returns the result of the first
// attempt to listen, and goes on trying after an error.
func (w *Service) start(ctx context.Context, calls http.Handler) (stop func(), first error) {
	if *w.address.Load() == "" {
		return func() {}, nil
	}
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() { w.recordHistory(ctx) })
	if !w.sharesPort() {
		opened := make(chan error, 1)
		running.Go(func() { w.keepServing(ctx, calls, opened) })
		first = <-opened
	}
	return func() {
		cancel()
		running.Wait()
	}, first
}

// keepServing listens and serves until ctx ends. It sends the result of the first attempt to opened.
func (w *Service) keepServing(ctx context.Context, calls http.Handler, opened chan<- error) {
	for {
		serve, err := w.open(ctx, calls)
		if opened != nil {
			opened <- err
			opened = nil
		}
		if err == nil {
			err = serve()
		}
		if w.setError(err); clock.Sleep(ctx, listenRetry) != nil {
			return
		}
	}
}
