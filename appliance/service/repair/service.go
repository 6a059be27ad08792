package repair

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/events"
	"lunar/appliance/node/failover"
	"lunar/appliance/node/lease"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/peers"
	"lunar/appliance/node/volumes"
	"lunar/datapath/coordinator"
	"lunar/datapath/protocol"
	"lunar/datapath/volume"
	"lunar/internal/clock"
	"lunar/internal/pace"
)

// VolumeStates reports how each node reaches a volume.
type VolumeStates interface {
	NodeStates(ctx context.Context, v *volumes.Volume) []api.VolumeNode
}

// Deps holds the arguments of NewService.
type Deps struct {
	Node       string // this node's name
	DB         *cluster.DB
	Shutdown   *operation.Shutdown
	Events     *events.Recorder
	Membership *lease.Manager
	Peers      *peers.Client
	Volumes    *volumes.Table
	Holds      *volumes.Holds
	Failover   *failover.Manager
	VolumeOps  VolumeStates
	Jobs       *operation.JobList
}

// Service checks and repairs volumes.
type Service struct {
	deps Deps

	registry repairRegistry
}

// NewService returns a Service. It starts no goroutine.
func NewService(d Deps) *Service {
	return &Service{deps: d}
}

// Limits of a repair's steps.
const (
	redirectLimit    = 60 * time.Second // to recall all layouts; enough to fence a silent node
	electionLimit    = 2 * time.Minute  // for this node to win a volume that has no coordinator
	electionRetry    = time.Second      // between requests for the term
	maxSteps         = 256              // queued for a slow client; further steps are dropped
	progressInterval = 300 * time.Millisecond
)

// repairRegistry tracks the repairs running on this node. The zero value is ready to use.
type repairRegistry struct {
	mu      sync.Mutex // guards what follows
	lastID  uint64
	running map[uint64]context.CancelFunc
	stopped bool
}

// begin registers a repair. It returns a context that stop cancels, a function that cancels and
// unregisters the repair, and false if the node is stopping.
func (r *repairRegistry) begin(ctx context.Context) (context.Context, func(), bool) {
	ctx, cancel := context.WithCancel(ctx)
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.stopped {
		cancel()
		return ctx, cancel, false
	}
	if r.running == nil {
		r.running = map[uint64]context.CancelFunc{}
	}
	r.lastID++
	number := r.lastID
	r.running[number] = cancel
	return ctx, func() {
		cancel()
		r.mu.Lock()
		defer r.mu.Unlock()
		delete(r.running, number)
	}, true
}

// stop cancels all repairs and refuses new ones.
func (r *repairRegistry) stop() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.stopped = true
	for _, cancel := range r.running {
		cancel()
	}
}

// RepairVolume serves POST /v1/volumes/{volume}/repair. The repair runs on the volume's coordinator, or here if there
// is none. It reports each step. The end of ctx cancels it.
func (svc *Service) RepairVolume(
	ctx context.Context, name string, r api.Repair, progress func(api.RepairStep) error,
) (api.RepairResult, error) {
	v, err := svc.deps.Volumes.ByName(name)
	if err == nil {
		err = checkRepair(name, r)
	}
	if err != nil {
		return api.RepairResult{}, err
	}
	ctx, job := svc.deps.Jobs.Start(ctx, "volume.repair", name, 0)
	defer svc.deps.Jobs.End(job)
	report := func(step api.RepairStep) error {
		svc.deps.Jobs.SetTotal(job, step.Total)
		job.SetDone(step.Done)
		return progress(step)
	}
	return svc.callRepair(ctx, v, r, report)
}

// checkCanRunHere refuses work on a mirror of which this node has no current copy. Work on the mounted volume needs only
// its coordinator, which may be serving from another node's copy.
func (svc *Service) checkCanRunHere(ctx context.Context, v *volumes.Volume, r api.Repair) error {
	refusal := svc.deps.Failover.CheckCanCoordinate(ctx, v)
	switch {
	case refusal == nil || !r.NoCheck && !r.Online:
		return refusal
	case svc.deps.Failover.CoordinatorName(v) == svc.deps.Node:
		return nil
	}
	return api.Errorf(api.Unavailable, "volume %s has no coordinator", v.Name()).
		WithHint("`lunarctl volume show %s` shows why; run the command again later", v.Name())
}

// checkRepair refuses contradictory options and images of other volumes.
func checkRepair(name string, r api.Repair) error {
	switch {
	case r.NoCheck && (r.CheckOnly || r.Force):
		return api.Errorf(api.Invalid, "a repair requires a check").WithHint("omit --no-check")
	case r.NoCheck && !r.Trim && len(r.Defragment) == 0:
		return api.Errorf(api.Invalid, "nothing is left to do").
			WithHint("use --trim or --defragment, or omit --no-check")
	case r.Unshare && len(r.Defragment) == 0:
		return api.Errorf(api.Invalid, "no image is specified to unshare").
			WithHint("use --defragment, or omit --unshare")
	case r.Bandwidth != 0 && !r.Trim && len(r.Defragment) == 0:
		return api.Errorf(api.Invalid,
			"a check cannot have a bandwidth limit, because I/O is paused until it finishes").
			WithHint("use --trim or --defragment, or omit --bandwidth")
	case r.Online && !r.CheckOnly:
		return api.Errorf(api.Invalid, "only a check can run online").WithHint("set checkOnly, or omit online")
	case r.CheckOnly && r.Force:
		return api.Errorf(api.Invalid, "a check alone changes nothing, and cannot be forced").
			WithHint("omit --check-only or --force")
	}
	for _, image := range r.Defragment {
		volume, _, err := api.SplitImage(image)
		if err != nil {
			return err
		}
		if volume != name {
			return api.Errorf(api.Invalid, "image %s is not on volume %s", image, name)
		}
	}
	return api.CheckBandwidth(r.Bandwidth)
}

// repairRun is one running repair.
type repairRun struct {
	svc     *Service
	v       *volumes.Volume
	request api.Repair
	result  api.RepairResult
	steps   chan api.RepairStep

	redirectedAt, pausedAt time.Time // when I/O was redirected and paused; zero if it was not
}

// repairLocal runs the repair on this node and passes its steps to progress.
func (svc *Service) repairLocal(
	ctx context.Context, v *volumes.Volume, r api.Repair, progress func(api.RepairStep) error,
) (api.RepairResult, error) {
	ctx, end, ok := svc.registry.begin(ctx)
	defer end()
	if !ok {
		return api.RepairResult{}, api.Errorf(api.Unavailable, "this node is stopping")
	}
	one := &repairRun{svc: svc, v: v, request: r, steps: make(chan api.RepairStep, maxSteps)}
	done := make(chan error, 1)
	go func() {
		err := one.run(ctx)
		close(one.steps)
		done <- err
	}()
	for step := range one.steps {
		if progress(step) != nil {
			end() // the client has disconnected
		}
	}
	err := <-done
	return one.result, operation.APIError(err)
}

// report queues a step for the client. It never blocks, because I/O may be waiting for its caller.
func (r *repairRun) report(step api.RepairStep) {
	select {
	case r.steps <- step:
	default:
	}
}

func (r *repairRun) run(ctx context.Context) (err error) {
	svc, began := r.svc, time.Now()
	if err := svc.deps.Holds.CheckNone(ctx, r.v); err != nil {
		return err
	}
	r.result.Volume, r.result.FileSystem = r.v.Name(), r.v.Record().FileSystem
	defer func() {
		r.result.TookNS = int64(time.Since(began))
		r.result.Coordinator = r.svc.deps.Failover.CoordinatorName(r.v)
		err = errors.Join(err, r.recordDamage(ctx))
		r.recordOutcome(ctx, err)
	}()
	svc.deps.Events.Record(ctx, records.Event{Kind: "volume.maintenance", Volume: r.v.Name(),
		Text: fmt.Sprintf("maintenance of volume %s started on node %s: %s", r.v.Name(), svc.deps.Node, r.describe())})
	if !r.request.NoCheck {
		if err := r.checkFileSystem(ctx); err != nil {
			return err
		}
		r.countAftermath(ctx)
	}
	if !r.request.Trim && len(r.request.Defragment) == 0 {
		return nil
	}
	return r.whileHeld(ctx, false, func(ctx context.Context, _ *failover.Hold) error {
		return r.whileCoordinating(ctx, func(ctx context.Context, c *coordinator.Parts) error {
			return errors.Join(r.defragment(ctx, c), r.trim(ctx, c.Maintenance))
		})
	})
}

// recordDamage keeps the result of a check for later coordinators.
func (r *repairRun) recordDamage(ctx context.Context) error {
	damaged := r.result.Damaged && !r.result.Repaired
	if !r.result.Damaged && !r.result.Checked || damaged == r.v.Record().DamageFound {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), operation.DatabaseTimeout)
	defer cancel()
	record, err := r.svc.deps.DB.UpdateVolume(ctx, r.v.ID, func(record *records.Volume) error {
		record.DamageFound = damaged
		return nil
	})
	if err != nil {
		return fmt.Errorf("record the result of the check: %w", err)
	}
	r.v.SetRecord(record)
	return nil
}

// describe lists the requested operations in words.
func (r *repairRun) describe() string {
	var parts []string
	for _, p := range []struct {
		is   bool
		name string
	}{
		{!r.request.NoCheck && r.request.CheckOnly, "check"},
		{!r.request.NoCheck && !r.request.CheckOnly, "check and repair"},
		{len(r.request.Defragment) > 0, "defragmentation"},
		{r.request.Trim, "TRIM"},
	} {
		if p.is {
			parts = append(parts, p.name)
		}
	}
	return strings.Join(parts, ", ")
}

// recordOutcome records the end of the repair as an event.
func (r *repairRun) recordOutcome(ctx context.Context, err error) {
	ctx = context.WithoutCancel(ctx)
	text := fmt.Sprintf("maintenance of volume %s has ended after %v: %s",
		r.v.Name(), time.Duration(r.result.TookNS).Round(time.Millisecond), r.summary())
	severity := records.SeverityInfo
	switch {
	case err != nil:
		severity = records.SeverityError
		text = fmt.Sprintf("maintenance of volume %s was not completed: %v", r.v.Name(), err)
	case r.result.Repaired:
		severity = records.SeverityWarning
	case r.result.Damaged:
		severity = records.SeverityError
	}
	r.svc.deps.Events.Record(ctx,
		records.Event{Kind: "volume.maintained", Severity: severity, Volume: r.v.Name(), Text: text})
}

// summary describes the result in words.
func (r *repairRun) summary() string {
	var parts []string
	switch {
	case r.result.Repaired:
		parts = append(parts, "damage was found and repaired")
	case r.result.Damaged:
		parts = append(parts, "damage was found")
	case r.result.Online != nil:
		parts = append(parts, "no damage was found by the online check")
	case r.result.Checked:
		parts = append(parts, "no damage was found")
	}
	parts = append(parts, r.result.Aftermath()...)
	if r.result.WaitedNS > 0 {
		parts = append(parts, fmt.Sprintf("I/O waited for at most %v", r.result.Waited().Round(time.Millisecond)))
	}
	for _, d := range r.result.Defragmented {
		parts = append(parts, fmt.Sprintf("%s has %d extents (previously %d)", d.Image, d.After, d.Before))
	}
	if r.request.Trim {
		parts = append(parts, api.FormatSize(r.result.Trimmed)+" trimmed")
	}
	return strings.Join(parts, "; ")
}

// whileHeld calls do under a maintenance hold on the volume, and cancels it if the hold is lost.
func (r *repairRun) whileHeld(ctx context.Context, redirect bool, do func(context.Context, *failover.Hold) error) error {
	h, err := r.svc.deps.Failover.Hold(ctx, r.v, volume.Maintenance, redirect, r.describe())
	if err != nil {
		return err
	}
	defer h.End(ctx)
	ctx, cancel := context.WithCancel(ctx)
	var watch sync.WaitGroup
	defer watch.Wait()
	defer cancel()
	watch.Go(func() {
		select {
		case <-h.Lost():
			cancel()
		case <-ctx.Done():
		}
	})
	return do(ctx, h)
}

// check waits until all I/O is redirected, then has the volume's Participant check and repair the
// file system.
func (r *repairRun) check(ctx context.Context, h *failover.Hold) error {
	pt := r.svc.deps.Failover.Participant(r.v)
	if pt == nil {
		return api.Errorf(api.Unavailable, "volume %s is not available on this node: %s", r.v.Name(), r.v.OfflineReason())
	}
	redirected := time.Now()
	if pt.Coordinator(0) != nil {
		r.report(api.RepairStep{Phase: failover.PhaseRedirect, Text: "all I/O goes through the coordinator, reason Maintenance"})
		limited, cancel := context.WithTimeout(ctx, redirectLimit)
		err := h.AwaitRedirected(limited)
		cancel()
		if err != nil {
			return err
		}
	}
	req := &failover.RepairRequest{Request: r.request, Progress: r.report, Ctx: ctx,
		Limit: failover.RepairWaitLimit, Done: make(chan struct{})}
	if err := pt.RequestRepair(req); err != nil {
		return err
	}
	if err := r.awaitCheck(ctx, pt, req); err != nil {
		return err
	}
	req.Result.Volume, req.Result.FileSystem = r.result.Volume, r.result.FileSystem
	req.Result.Estimate = r.result.Estimate
	r.result = req.Result
	if req.MountErr == nil {
		r.report(api.RepairStep{Phase: failover.PhaseMount, Text: "the volume is mounted again"})
		req.MountErr = r.awaitFollowers(ctx, pt)
	}
	r.redirectedAt, r.pausedAt = redirected, req.PausedAt
	return errors.Join(req.Err, req.MountErr)
}

// directLimit bounds awaitDirect.
const directLimit = 3 * time.Second

// awaitDirect waits until no node is redirected for maintenance, and only then computes how long
// I/O was redirected and paused, so that the durations cover every node.
func (r *repairRun) awaitDirect(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), directLimit)
	defer cancel()
	maintained := func(row api.VolumeNode) bool { return row.HasCause(api.CauseMaintenance) }
	for !r.redirectedAt.IsZero() && slices.ContainsFunc(r.svc.deps.VolumeOps.NodeStates(ctx, r.v), maintained) &&
		clock.Sleep(ctx, failover.HoldPoll) == nil {
	}
	if !r.redirectedAt.IsZero() {
		r.result.RedirectedNS = int64(time.Since(r.redirectedAt))
	}
	if !r.pausedAt.IsZero() {
		r.result.WaitedNS = int64(time.Since(r.pausedAt))
	}
}

// awaitCheck waits until req is done. While this node is not the coordinator, it requests the term.
func (r *repairRun) awaitCheck(ctx context.Context, pt *failover.Participant, req *failover.RepairRequest) error {
	timeout := time.NewTimer(electionLimit)
	defer timeout.Stop()
	retry := time.NewTicker(electionRetry)
	defer retry.Stop()
	canceled := ctx.Done()
	for {
		select {
		case <-req.Done:
			return nil
		case <-retry.C:
			if pt.Coordinator(0) == nil {
				r.requestTerm(ctx, pt)
			}
			continue
		case <-timeout.C:
			if pt.CancelRepair(req) {
				return errors.Join(api.Errorf(api.Unavailable, "node %s did not become the coordinator of volume %s within %v",
					r.svc.deps.Node, r.v.Name(), electionLimit), pt.TakeoverError())
			}
		case <-canceled:
			if pt.CancelRepair(req) || r.svc.deps.Shutdown.Draining() {
				return ctx.Err()
			}
			canceled = nil // a check stops by itself; a repair that has begun to write continues
		}
	}
}

// requestTerm tries to make this node the coordinator. It ignores errors, because the caller
// retries.
func (r *repairRun) requestTerm(ctx context.Context, pt *failover.Participant) {
	repairing := pt.Repairing()
	if e, err := r.svc.deps.Membership.Elections(ctx); err == nil && !repairing {
		_, _ = e.Move(ctx, r.v.ID, r.svc.deps.Node)
	}
}

// awaitFollowers waits until all nodes follow the new term, so that no I/O is paused any more.
func (r *repairRun) awaitFollowers(ctx context.Context, pt *failover.Participant) error {
	c := pt.Coordinator(0)
	if c == nil {
		return errors.Join(fmt.Errorf("volume %s did not come back online", r.v.Name()), pt.TakeoverError())
	}
	limited, cancel := context.WithTimeout(context.WithoutCancel(ctx), redirectLimit)
	defer cancel()
	return c.Followed(limited)
}

func (r *repairRun) termEnded(detail string) error {
	return api.Errorf(api.Unavailable, "this node no longer coordinates volume %s%s", r.v.Name(), detail).
		WithHint("run the command again")
}

// whileCoordinating calls do, and cancels it when the term begins to end. Paced work sleeps within a
// call of the coordinator, for which a handover waits.
func (r *repairRun) whileCoordinating(
	ctx context.Context, do func(context.Context, *coordinator.Parts) error,
) error {
	c, term := r.svc.deps.Failover.PartsUntil(r.v)
	if c == nil {
		return r.termEnded("")
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(term, cancel)() //nolint:contextcheck // a second cause for the end of ctx
	err := do(ctx, c)
	switch {
	case errors.Is(err, coordinator.ErrCheckStopped):
		return r.termEnded("")
	case err == nil || term.Err() == nil:
		return err
	case errors.Is(err, context.Canceled):
		return r.termEnded("")
	}
	return r.termEnded(": " + err.Error()) // it may be what has ended the term
}

// defragment defragments the requested images one at a time.
func (r *repairRun) defragment(ctx context.Context, c *coordinator.Parts) error {
	pacer := pace.New(r.request.Bandwidth)
	for _, image := range r.request.Defragment {
		_, path, _ := api.SplitImage(image) // validated by checkRepair
		size, err := r.sizeOf(ctx, c.Volume, path)
		if err != nil {
			return err
		}
		last, defragment := time.Now(), c.Defragmenter.Defragment
		if r.request.Unshare {
			defragment = c.Defragmenter.DefragmentShared
		}
		var paid int64
		m, err := defragment(ctx, protocol.NodeID(r.svc.deps.Node), path, func(m coordinator.DefragmentProgress) {
			_ = pacer.Wait(ctx, m.Moved-paid) // between two pieces; the next one notices the end of ctx
			paid = m.Moved
			if time.Since(last) >= progressInterval {
				last = time.Now()
				r.report(api.RepairStep{Phase: failover.PhaseDefragment, Text: image, Done: m.Looked, Total: size})
			}
		})
		if err != nil {
			return err
		}
		r.report(api.RepairStep{Phase: failover.PhaseDefragment, Text: fmt.Sprintf("%s: %d extents, was %d", image, m.Now, m.Before)})
		r.result.Defragmented = append(r.result.Defragmented,
			api.Defragmented{Image: image, Before: m.Before, After: m.Now, Moved: m.Moved,
				Taken: m.Taken, Crowded: m.Crowded, WouldTake: m.WouldTake})
	}
	return nil
}

func (r *repairRun) sizeOf(ctx context.Context, c coordinator.Volume, path string) (int64, error) {
	st, err := c.Stat(ctx, path)
	return st.Size, err
}

// trim discards the file system's free space on the device, if requested.
func (r *repairRun) trim(ctx context.Context, c coordinator.Maintenance) (err error) {
	if !r.request.Trim {
		return nil
	}
	last, pacer, paid := time.Now(), pace.New(r.request.Bandwidth), int64(0)
	r.result.Trimmed, err = c.Trim(ctx, func(looked, all int64) {
		if looked == all || time.Since(last) >= progressInterval {
			last = time.Now()
			r.report(api.RepairStep{Phase: failover.PhaseTrim, Done: looked, Total: all})
		}
		if looked < all { // XFS does not say what it has discarded, so all counts that a piece covers
			_ = pacer.Wait(ctx, looked-paid)
			paid = looked
		}
	})
	return err
}

// Count returns how many repairs are under way on this node.
func (svc *Service) Count() int { return svc.registry.count() }

// Stop cancels all repairs, and refuses new ones.
func (svc *Service) Stop() { svc.registry.stop() }

// count returns the number of running repairs.
func (r *repairRegistry) count() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.running)
}
