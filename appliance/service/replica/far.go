package replica

import (
	"context"
	"errors"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/service/replica/roles"
	"lunar/appliance/service/replica/stream"
	"lunar/appliance/service/site"
	"lunar/internal/progress"
)

const (
	shortCallLimit = time.Minute      // of a call that only reads and writes records
	longCallLimit  = 30 * time.Minute // of one that clones or snapshots images; TCP notices a dead link sooner
	locateEvery    = 10 * time.Second
	recoveredAfter = 20 * time.Second
)

// callLimiter returns the context of a call to the other site.
type callLimiter func(context.Context) (context.Context, context.CancelFunc)

func shortCall(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, shortCallLimit)
}

// longCall counts only the time in which the other site reports no progress.
func longCall(ctx context.Context) (context.Context, context.CancelFunc) {
	return progress.WithLimit(ctx, longCallLimit)
}

// farSite implements roles.Peer. It keeps a link to the coordinator there, or else to any node. One
// goroutine uses it.
type farSite struct {
	record      replicaRecord
	loop        *replicaLoop    // nil for a command, which sends no point
	interrupted context.Context // ends the calls; nil for a command
	slot        slotHolder      // only of a loop

	link      *site.Link // nil: none
	site      string     // to which link leads
	preferred string     // the node that was asked for
	told      records.ReplicaNotice
	located   time.Time

	connections int  // with which the last transfer has ended
	transferred bool // in this step
}

// endStep gives back what other replicas need: the slot, and the many connections of a transfer. The next step
// locates the coordinator again, because the link's node may stop in between.
func (f *farSite) endStep() {
	f.located = time.Time{}
	if f.transferred && f.link != nil {
		f.link.CloseIdle()
	}
	f.transferred = false
	f.slot.endStep()
}

func (f *farSite) close() {
	if f.link != nil {
		f.link.Close()
	}
	f.link = nil
}

// bound returns the context of a call.
func (f *farSite) bound(ctx context.Context) (context.Context, context.CancelFunc) {
	if f.interrupted == nil {
		return context.WithCancel(ctx)
	}
	return until(ctx, f.interrupted)
}

// check drops the link after an error that another node may not have. A session does not outlive its link.
func (f *farSite) check(err error) error {
	interrupted := f.interrupted != nil && f.interrupted.Err() != nil
	if err != nil && !interrupted && (!site.IsRefusal(err) || api.CodeOf(err) == api.Unavailable) {
		f.close()
	}
	return err
}

// send makes a call on the present link.
func send[Out, In any](ctx context.Context, f *farSite, path string, limit callLimiter, in In) (out Out, err error) {
	if f.link == nil {
		return out, errNoSession
	}
	ctx, stop := f.bound(ctx)
	defer stop()
	ctx, cancel := limit(ctx)
	defer cancel()
	out, err = site.Call[Out](ctx, f.link, path, replicaCall[In]{f.record.id, in})
	if refusal, ok := errors.AsType[*api.Error](err); ok && refusal.Reason == api.ReplicaUnknown {
		return out, api.Errorf(api.NotFound, "%s", refusal.Message).WithReason(refusal.Reason).
			WithHint("to send it again, at the primary: lunarctl replica set NAME --to VOLUME/FOLDER; or delete it here too")
	}
	return out, f.check(err)
}

// call is send on the best link. A link that has lain idle may lead to a node that is gone, so it gets a second try.
func call[Out, In any](ctx context.Context, f *farSite, path string, limit callLimiter, in In) (out Out, err error) {
	old := f.link != nil
	if err = f.locate(ctx); err != nil && old && f.link == nil {
		err = f.locate(ctx)
	}
	if err != nil {
		return out, err
	}
	return send[Out](ctx, f, path, limit, in)
}

// locate connects, exchanges the sites' notices, and moves the link to the coordinator there.
func (f *farSite) locate(ctx context.Context) error {
	svc := f.record.svc
	r, err := f.record.read(ctx)
	if err != nil {
		return err
	}
	if f.site != r.Site {
		f.close()
	}
	f.site = r.Site
	notice := svc.notice(r)
	if f.link != nil && notice == f.told && time.Since(f.located) < locateEvery {
		return nil
	}
	if f.link == nil {
		if err := f.connect(ctx, r.Site, f.preferred); err != nil {
			return err
		}
	}
	at, err := send[replicaLocation](ctx, f, pathLocate, shortCall, notice)
	rejoined, err := svc.trackSite(ctx, r, err)
	if rejoined {
		at, err = send[replicaLocation](ctx, f, pathLocate, shortCall, notice)
	}
	if err == nil {
		err = svc.hear(ctx, r, at.ReplicaNotice)
	}
	if err != nil {
		return err
	}
	f.told, f.located = notice, time.Now()
	if at.Coordinator == "" || at.Coordinator == f.link.Node() || at.Coordinator == f.preferred {
		return nil
	}
	return f.connect(ctx, r.Site, at.Coordinator)
}

func (f *farSite) connect(ctx context.Context, name, node string) (err error) {
	f.close()
	ctx, cancel := f.bound(ctx)
	defer cancel()
	f.preferred = node
	f.link, err = f.record.svc.deps.Sites.Connect(ctx, name, node)
	return err
}

// Hello implements roles.Peer.
func (f *farSite) Hello(ctx context.Context, g roles.Greeting) (roles.Greeting, error) {
	if g.Prepare {
		return call[roles.Greeting](ctx, f, pathHello, longCall, g)
	}
	return call[roles.Greeting](ctx, f, pathHello, shortCall, g)
}

// Yield implements roles.Peer.
func (f *farSite) Yield(ctx context.Context, g roles.Greeting) (roles.Greeting, error) {
	return call[roles.Greeting](ctx, f, pathYield, longCall, g)
}

// Offer implements roles.Peer. It first waits until the node may send another point.
func (f *farSite) Offer(ctx context.Context, o roles.Offer) (w roles.Welcome, err error) {
	waiting, cancel := f.bound(ctx)
	defer cancel()
	if err := f.slot.take(waiting, o.From.Final || o.From.CatchingUp); err != nil { // a planned failover waits
		return w, err
	}
	return call[roles.Welcome](ctx, f, pathOffer, longCall, o)
}

// Transfer implements roles.Peer.
func (f *farSite) Transfer(
	ctx context.Context, p roles.Point, base *roles.Point, w roles.Welcome,
) (roles.Traffic, int, error) {
	if f.link == nil {
		return roles.Traffic{}, 0, errNoSession
	}
	ctx, stop := f.bound(ctx)
	defer stop()
	svc := f.record.svc
	r, err := f.record.read(ctx)
	if err != nil {
		return roles.Traffic{}, 0, err
	}
	part := svc.points(r)
	part.Urgent = f.slot.isUrgent()
	source, err := part.Send(svc.deps.Jobs.ShowMemoryWaits(ctx, "replica.send", jobObject(r)), p, base, w.Plan)
	if err != nil {
		return roles.Traffic{}, 0, err
	}
	defer func() {
		if err := source.Close(ctx); err != nil {
			svc.deps.Log.Warn("a restore point was not closed cleanly", "replica", r.Name, "error", err)
		}
	}()
	sender, err := stream.NewSender(source.Images, stream.SendOptions{
		Client: f.link.Client(), URL: f.link.URL(pathBatches + r.ID + "/" + w.Session), Refusal: f.link.Refusal,
		From: source.From, Rate: f.loop.rate.Load, NoCompress: r.NoCompress, Connections: f.connections,
		Memory: part.Memory(),
	})
	if err != nil {
		return roles.Traffic{}, 0, err
	}
	defer svc.runner.beginJob("replica.send", r, sender.Counts).end()
	err = f.check(f.runSender(ctx, r, sender))
	if f.connections, f.transferred = sender.Connections(), true; err != nil {
		f.connections = min(f.connections, stream.FirstConnections) // they may have been too many
	}
	counts := sender.Counts()
	f.loop.backlog.Store(&pointBacklog{p.Stored, counts.Waiting})
	return roles.Traffic{Changed: counts.Changed, Sent: counts.Sent, Wire: counts.Wire}, source.RoundsLeft, err
}

// runSender takes back the last step's failure once the transfer has been getting on for a while.
func (f *farSite) runSender(ctx context.Context, r *records.Replica, sender *stream.Sender) error {
	done := make(chan error, 1)
	go func() { done <- sender.Run(ctx) }()
	tick := time.NewTicker(recoveredAfter)
	defer tick.Stop()
	for cleared := r.Problem == ""; ; {
		select {
		case err := <-done:
			return err
		case <-tick.C:
			cleared = cleared || sender.Counts().Wire > 0 && f.record.svc.engine(r, nil).ClearProblem(ctx) == nil
			_ = f.record.svc.engine(r, nil).Reclaim(ctx) // or the next step does
		}
	}
}

// Commit implements roles.Peer.
func (f *farSite) Commit(ctx context.Context, c roles.Commit) (roles.Greeting, error) {
	return send[roles.Greeting](ctx, f, pathCommit, longCall, c)
}

// Compare implements roles.Peer.
func (f *farSite) Compare(ctx context.Context, c roles.Comparison) (roles.Verdicts, error) {
	return call[roles.Verdicts](ctx, f, pathCompare, longCall, c)
}
