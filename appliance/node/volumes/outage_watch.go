package volumes

import (
	"context"
	"fmt"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/elections"
	"lunar/datapath/device"
	"lunar/datapath/volume"
	"lunar/internal/clock"
)

const (
	// outageInterval is how often a volume's outageTracker gets the facts.
	outageInterval = 250 * time.Millisecond
	// drainLimit bounds one wait for the I/O that was in flight during a pause.
	drainLimit = time.Second
	// firstProbeLimit bounds the wait for the first probe of a disk that has just been read.
	firstProbeLimit = time.Second
)

// outageWatcher runs the outageTracker of a volume that is online, and applies its verdicts. It has its own goroutine,
// which never waits for the disk.
type outageWatcher struct {
	*deviceWatcher
	tracker outageTracker
	absent  absentees
	noCopy  streak // no node can coordinate a mirrored volume
	began   time.Time
	last    outageInputs // of the last step
	drained bool         // see outageFacts
	reached bool         // the last value of Attachment.Reaches
}

func (w *deviceWatcher) newOutageWatcher() *outageWatcher {
	tracker := outageTracker{timing: newOutageTiming(time.Duration(w.attacher.deps.Storage.ArrayPause))}
	tracker.gaveUp = w.att.IO.Disk() != volume.DiskWorking // it has no write to wait for
	return &outageWatcher{deviceWatcher: w, tracker: tracker, began: time.Now()}
}

// outageInputs is all that the verdict depends on while no node has lost the disk.
type outageInputs struct {
	disk                  volume.DiskState
	view                  *elections.View // nil without a membership
	closing, goingOffline bool
}

func (w *outageWatcher) inputs() outageInputs {
	in := outageInputs{
		disk: w.att.IO.Disk(), closing: w.attacher.deps.Shutdown.ClosingIO(), goingOffline: w.att.IO.GoingOffline(),
	}
	if m := w.attacher.deps.Membership.Current(); m != nil {
		in.view = m.View()
	}
	return in
}

// isSteady reports whether a step would change nothing. A step examines all nodes, which is too costly to repeat for
// each healthy volume. isSteady must not block, because all volumes share its poller.
func (w *outageWatcher) isSteady() bool {
	healthy := w.last.disk == volume.DiskWorking && w.reached && *w.att.verdict() == outageVerdict{}
	return healthy && w.inputs() == w.last
}

func (w *outageWatcher) run(ctx context.Context) {
	for w.attacher.outagePoller.Await(ctx, func() bool { return !w.isSteady() }) == nil {
		w.step(ctx)
	}
}

func (w *outageWatcher) step(ctx context.Context) {
	io, was := w.att.IO, w.att.verdict()
	if w.last.view != nil { // its nodes were present during the skipped steps too
		w.absent.update(time.Since(w.began), w.last.view, w.attacher.deps.Node, w.v.ID, was.arrayDown())
	}
	w.last = w.inputs()
	disk := w.last.disk
	w.drained = was.arrayDown() && disk == volume.DiskWorking && (w.drained || w.awaitIO(ctx))
	status, closing := io.Status(), w.attacher.deps.Shutdown.ClosingIO()
	facts := outageFacts{
		disk: disk, drained: w.drained, stopping: closing || io.GoingOffline(),
		exiting: closing, coordinates: w.v.MountedBy.Load() != 0 && !status.Orphan,
	}
	at := time.Since(w.began)
	if m := w.attacher.deps.Membership.Current(); m != nil {
		view := m.View()
		facts.addCluster(view, w.attacher.deps.Node, w.v.ID)
		facts.othersLost = w.absent.update(at, view, w.attacher.deps.Node, w.v.ID, was.arrayDown()) || facts.othersLost
	}
	now := w.judge(at, facts)
	// First, so that no queued write follows one that is resumed. A node without a session must end its I/O.
	leaseLost := status.Reason&volume.LeaseLost != 0
	if now.stopQueue || disk != volume.DiskWorking && leaseLost {
		w.stopQueueing(ctx)
	} else if now.checkPaths && !leaseLost {
		device.ReinstatePaths(ctx, *w.devicePath.Load(), func(name string) {
			w.recordEvent(ctx, "the path "+name+" works again, and was reinstated")
		})
	}
	if now.failCalls && !io.GoingOffline() { // before the pause ends, which would send them
		io.GoOffline()
	}
	if closing {
		io.FailLoadingImages()
	}
	io.SetOutage(now.outage)
	w.att.outage.Store(&now)
	if now.outage == volume.ArrayLost && was.outage != volume.ArrayLost {
		w.recordEvent(ctx, fmt.Sprintf("no node has reached its disk for %v (storage.array_pause), so I/O fails",
			w.tracker.timing.limit))
	}
	if reached := w.att.Reaches(); reached != w.reached || now.handOver != was.handOver {
		w.reached = reached
		w.hooks.PathChanged()
	}
}

// addCluster fills in what the nodes have published.
func (f *outageFacts) addCluster(view *elections.View, self, volumeID string) {
	if _, present := view.Nodes[self]; !present { // the view is too old to show that nobody has a path
		f.othersReach = true
	}
	coordinator := view.Assignments[volumeID].Coordinator
	for name, node := range view.Nodes {
		reached, takesPart := node.Paths[volumeID]
		lost := takesPart && !reached
		f.othersReach = f.othersReach || name != self && reached
		f.othersLost = f.othersLost || name != self && lost
		f.coordinatorLost = f.coordinatorLost || lost && coordinator != nil && coordinator.Node == name
	}
}

// awaitIO reports whether the I/O that this node has in flight ends within drainLimit.
func (w *outageWatcher) awaitIO(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, drainLimit)
	defer cancel()
	return w.att.IO.AwaitDirectIO(ctx) == nil && w.hooks.AwaitCoordinatorIO(ctx) == nil
}

// stopQueueing makes multipath fail the I/O that it queues while it has no path. Queued I/O would
// block a recall, and the node would be fenced from all its volumes.
func (w *outageWatcher) stopQueueing(ctx context.Context) {
	path := *w.devicePath.Load()
	if stopped, _ := device.StopQueueing(path); stopped { // the next step retries after an error
		w.recordEvent(ctx, path+" has no path, and was told to fail its queued I/O")
	}
}

// verdict returns the latest verdict of the outageWatcher.
func (att *Attachment) verdict() *outageVerdict {
	if v := att.outage.Load(); v != nil {
		return v
	}
	return &outageVerdict{}
}

// Reaches reports whether this node may publish a path to the disk.
func (att *Attachment) Reaches() bool {
	return att.IO.Disk() == volume.DiskWorking && !att.verdict().draining
}

// ArrayDown reports whether no node reaches the disk, or I/O has not resumed since.
func (att *Attachment) ArrayDown() bool { return att.verdict().arrayDown() }

// MustHandOver reports whether this node has lost the disk for so long that another should coordinate.
func (att *Attachment) MustHandOver() bool { return att.verdict().handOver }

// CheckReachable returns an error if a call to the coordinator could only wait, because no node can use the disk.
func (att *Attachment) CheckReachable() error {
	if v := att.verdict(); !v.unreachable || !v.arrayDown() && !att.IO.Status().Orphan {
		return nil
	}
	if att.Mirror != nil {
		return api.Errorf(api.Unavailable, "no current copy of volume %s is available", att.IO.Name()).
			WithHint("`lunarctl volume show %s` shows the copies, and which node must return", att.IO.Name())
	}
	return api.Errorf(api.Unavailable, "no node reaches the disk of volume %s", att.IO.Name()).
		WithHint("check the array and the SAN connections; the volume recovers automatically")
}

// awaitFirstProbe waits briefly until the state of the disk is known.
func (att *Attachment) awaitFirstProbe(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, firstProbeLimit)
	defer cancel()
	for att.IO.Disk() == volume.DiskUnprobed {
		if clock.Sleep(ctx, time.Millisecond) != nil {
			return
		}
	}
}
