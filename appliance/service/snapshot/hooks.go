package snapshot

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/terminal"
	"lunar/appliance/node/events"
	"lunar/appliance/node/peers"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/images"
	"lunar/appliance/service/snapshot/hook"
)

// HookDeps holds the arguments of NewHookService.
type HookDeps struct {
	Node     string // this node's name
	Log      *slog.Logger
	DB       *cluster.DB
	StateDir string
	Events   *events.Recorder
	Peers    *peers.Client
	Volumes  *volumes.Table
	Images   *images.Service
	Settings *images.SettingsStore
}

// HookService manages the hooks that quiesce applications during a snapshot, and runs them.
type HookService struct {
	deps HookDeps

	remote remoteHooks
}

// NewHookService returns a HookService. It starts no goroutine.
func NewHookService(d HookDeps) *HookService {
	return &HookService{deps: d}
}

// hookFolder, in the state directory, holds a record of each running hook.
const hookFolder = "hooks"

// hookQueueLimit bounds the wait for the hooks of the volume's other snapshots.
const hookQueueLimit = 15 * time.Minute

// maxParallelHooks bounds how many hooks of one snapshot begin or end concurrently.
const maxParallelHooks = 16

// Hook serves GET /v1/images/{volume}/{path}/hook.
func (svc *HookService) Hook(ctx context.Context, volume, path string) (api.Hook, error) {
	v, err := svc.deps.Volumes.ByName(volume)
	if err != nil {
		return api.Hook{}, err
	}
	s, err := svc.deps.Settings.Get(ctx, v, path)
	if err != nil {
		return api.Hook{}, err
	}
	if !s.HasHook() {
		return api.Hook{}, api.Errorf(api.NotFound, "image %s/%s has no hook", volume, path).
			WithHint("set a hook with lunarctl image hook %s --before COMMAND --after COMMAND, or --agent SOCKET",
				terminal.ShellWord(volume+"/"+path))
	}
	return describeHook(volume, path, &s.Hook), nil
}

func describeHook(volume, path string, h *records.Hook) api.Hook {
	return api.Hook{Image: volume + "/" + path, Node: h.Node, Before: h.Before, After: h.After, Agent: h.Agent, LimitNS: int64(h.Limit)}
}

// SetHook serves PUT /v1/images/{volume}/{path}/hook.
func (svc *HookService) SetHook(ctx context.Context, volume, path string, r api.Hook) (api.Hook, error) {
	h := records.Hook{Node: r.Node, Before: r.Before, After: r.After, Agent: r.Agent, Limit: time.Duration(r.LimitNS)}
	if h.Limit == 0 {
		h.Limit = hook.DefaultLimit
	}
	if h.Node == "" {
		h.Node = svc.deps.Node
	}
	if err := specOf(&h).Validate(); err != nil {
		return api.Hook{}, api.Errorf(api.Invalid, "%v", err)
	}
	if h.Node != svc.deps.Node && !slices.ContainsFunc(svc.deps.Peers.All(), func(m records.Member) bool { return m.Name == h.Node }) {
		return api.Hook{}, api.Errorf(api.NotFound, "there is no node %q in the cluster", h.Node).
			WithHint("`lunarctl node list` shows the nodes")
	}
	if _, err := svc.deps.Images.Image(ctx, volume, path); err != nil {
		return api.Hook{}, err
	}
	if err := svc.storeHook(ctx, volume, path, h); err != nil {
		return api.Hook{}, err
	}
	svc.deps.Events.Record(ctx, records.Event{Kind: "image.hook", Volume: volume,
		Text: fmt.Sprintf("image %s/%s now has a snapshot hook on node %s", volume, path, h.Node)})
	return describeHook(volume, path, &h), nil
}

// ClearHook serves DELETE /v1/images/{volume}/{path}/hook.
func (svc *HookService) ClearHook(ctx context.Context, volume, path string) error {
	if _, err := svc.Hook(ctx, volume, path); err != nil {
		return err
	}
	if err := svc.storeHook(ctx, volume, path, records.Hook{}); err != nil {
		return err
	}
	svc.deps.Events.Record(ctx, records.Event{Kind: "image.hook", Volume: volume,
		Text: fmt.Sprintf("image %s/%s no longer has a hook", volume, path)})
	return nil
}

func (svc *HookService) storeHook(ctx context.Context, volume, path string, h records.Hook) error {
	v, err := svc.deps.Volumes.ByName(volume)
	if err != nil {
		return err
	}
	return svc.deps.Settings.Change(ctx, v, path, func(s *records.ImageSettings) { s.Hook = h })
}

func specOf(h *records.Hook) hook.Spec {
	return hook.Spec{Before: h.Before, After: h.After, Agent: h.Agent, Limit: h.Limit}
}

// snapshotHooks runs the hooks of one snapshot.
type snapshotHooks struct {
	svc      *HookService
	v        *volumes.Volume
	snapshot string
	hooks    []*imageHook

	mu       sync.Mutex // guards the results of the after steps
	warnings []string
	late     error // an application may have resumed before the snapshot's instant
}

// imageHook is the hook of one image in a snapshot.
type imageHook struct {
	path string
	hook records.Hook
	end  func(ctx context.Context, taken bool) error // nil unless the hook is in effect

	failed bool // it did not begin, or ended too early
}

// hookError is the failure of a snapshot by the fault of some images' hooks.
type hookError struct {
	error
	paths []string
}

// Unwrap returns the error for the user.
func (e *hookError) Unwrap() error { return e.error }

// FailedPaths returns those images. A snapshot of the others may succeed.
func (e *hookError) FailedPaths() []string { return e.paths }

// blame adds to err the images whose hooks have failed.
func (sh *snapshotHooks) blame(err error) error {
	e := &hookError{error: err}
	for _, b := range sh.hooks {
		if b.failed {
			e.paths = append(e.paths, b.path)
		}
	}
	return e
}

// takeAndThaw takes the snapshot, and thaws guests at its instant: the answer may come
// only when all blocks are shared. Commands wait for the answer, since they may use the snapshot.
func (sh *snapshotHooks) takeAndThaw(ctx context.Context, take func(atInstant func()) error) error {
	isAgent := func(b *imageHook) bool { return b.hook.Agent != "" }
	if !slices.ContainsFunc(sh.hooks, isAgent) {
		return take(nil)
	}
	var thawing sync.WaitGroup
	defer thawing.Wait()
	return take(sync.OnceFunc(func() { thawing.Go(func() { sh.finish(ctx, true, isAgent) }) }))
}

// load reads the hooks of the given images from the volume's record.
func (sh *snapshotHooks) load(ctx context.Context, paths []string) error {
	record, err := sh.svc.deps.DB.Volume(ctx, sh.v.ID)
	if err != nil {
		return fmt.Errorf("the images' hooks: %w", err)
	}
	for _, p := range paths {
		if s := record.ImageSettings(p); s.HasHook() {
			sh.hooks = append(sh.hooks, &imageHook{path: p, hook: s.Hook})
		}
	}
	return nil
}

// forEach calls fn for all hooks, maxParallelHooks at a time, and joins the errors.
func (sh *snapshotHooks) forEach(fn func(*imageHook) error) error {
	errs := make([]error, len(sh.hooks))
	slots := make(chan struct{}, maxParallelHooks)
	var all sync.WaitGroup
	for i, b := range sh.hooks {
		slots <- struct{}{}
		all.Go(func() {
			defer func() { <-slots }()
			errs[i] = fn(b)
		})
	}
	all.Wait()
	return errors.Join(errs...)
}

func (sh *snapshotHooks) begin(ctx context.Context) error {
	err := sh.forEach(func(b *imageHook) (err error) {
		if b.hook.Node == sh.svc.deps.Node {
			b.end, err = sh.beginLocal(ctx, b)
		} else {
			b.end, err = sh.beginRemote(ctx, b)
		}
		b.failed = err != nil
		return err
	})
	if err == nil {
		return nil
	}
	sh.svc.deps.Events.Record(ctx, records.Event{Kind: "snapshot.hook", Severity: records.SeverityError,
		Volume: sh.v.Name(), Text: fmt.Sprintf("snapshot %s was not taken: %v", sh.snapshot, err)})
	return sh.blame(api.Errorf(api.Refused, "%v", err).WithHint("fix the hook, or repeat the command with --no-hooks"))
}

func (sh *snapshotHooks) beginLocal(ctx context.Context, b *imageHook) (func(context.Context, bool) error, error) {
	k, err := sh.svc.startHook(ctx, sh.v, b.path, &b.hook, sh.snapshot)
	if err != nil {
		return nil, err
	}
	return k.End, nil
}

func (svc *HookService) startHook(
	ctx context.Context, v *volumes.Volume, path string, h *records.Hook, snapshot string,
) (*hook.Keeper, error) {
	volume := v.Name()
	return hook.Start(ctx, filepath.Join(svc.deps.StateDir, hookFolder), specOf(h),
		hook.Job{Volume: volume, Image: volume + "/" + path, Snapshot: snapshot})
}

// finish ends the selected hooks that have begun and not ended.
func (sh *snapshotHooks) finish(ctx context.Context, taken bool, selected func(*imageHook) bool) {
	_ = sh.forEach(func(b *imageHook) error {
		if b.end == nil || !selected(b) {
			return nil
		}
		err := b.end(context.WithoutCancel(ctx), taken)
		b.end = nil
		sh.mu.Lock()
		defer sh.mu.Unlock()
		switch {
		case err == nil:
		case errors.Is(err, hook.ErrLate):
			b.failed = true
			sh.late = errors.Join(sh.late, fmt.Errorf("image %s: %w", b.path, err))
		default:
			sh.warnings = append(sh.warnings, fmt.Sprintf("image %s, node %s: %v", b.path, b.hook.Node, err))
		}
		return nil
	})
}

func errorLines(err error) []string {
	if err == nil {
		return nil
	}
	return []string{err.Error()}
}

// Recover runs the after steps that were still due when an earlier daemon died.
func (svc *HookService) Recover(ctx context.Context) {
	err := hook.Recover(ctx, filepath.Join(svc.deps.StateDir, hookFolder), func(r hook.Recovered) {
		text := fmt.Sprintf("the hook after snapshot %s of image %s ran late, because the daemon had stopped",
			r.Job.Snapshot, r.Job.Image)
		severity := records.SeverityWarning
		if r.Err != nil {
			severity = records.SeverityError
			text = fmt.Sprintf(
				"the hook after snapshot %s of image %s, run late because the daemon had stopped, has failed: %v",
				r.Job.Snapshot, r.Job.Image, r.Err)
		}
		svc.deps.Events.Record(ctx,
			records.Event{Kind: "snapshot.hook", Severity: severity, Volume: r.Job.Volume, Text: text})
	})
	if err != nil {
		svc.deps.Log.Warn("cannot recover the snapshot hooks of the previous lunard process", "error", err)
	}
}

// The calls to the node that runs a hook.
var (
	beginHookCall = peers.Route[hookRequest, hookHandle]{Path: "/node/v1/hooks"}
	endHookCall   = peers.Route[peers.ByID[hookRequest], hookResult]{Path: "/node/v1/hooks/{id}/end"}
	testHookCall  = peers.Route[hookRequest, api.HookTest]{
		Path: "/node/v1/hooks/test", Timeout: 2*hook.MaxLimit + hookCallMargin,
	}
)

// RegisterPeerRoutes lets other nodes run this node's hooks around their snapshots.
func (svc *HookService) RegisterPeerRoutes(mux *http.ServeMux) {
	beginHookCall.Serve(svc.deps.Peers, mux, svc.beginForPeer)
	endHookCall.Serve(svc.deps.Peers, mux, svc.endForPeer)
	testHookCall.Serve(svc.deps.Peers, mux, svc.testLocal)
}
