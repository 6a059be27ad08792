package reconcile

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/appliance/node/events"
	"lunar/appliance/node/export"
	"lunar/appliance/node/failover"
	"lunar/appliance/node/throttle"
	"lunar/appliance/node/volumes"
	"lunar/internal/clock"
)

// MonitorDeps holds the arguments of NewMonitor.
type MonitorDeps struct {
	Node     string // this node's name
	Log      *slog.Logger
	Events   *events.Recorder
	Volumes  *volumes.Table
	Holds    *volumes.Holds
	Exports  *export.Table
	Failover *failover.Manager
	Limits   *throttle.Limiter
	Kick     func() // makes the Reconciler run
}

// Monitor polls what changes without a command: free space, paths, sizes and states.
type Monitor struct {
	deps MonitorDeps

	logged stateLogger
	burst  stateBurst
}

// NewMonitor returns a Monitor. It starts no goroutine.
func NewMonitor(d MonitorDeps) *Monitor {
	return &Monitor{deps: d}
}

// Run polls once per pollInterval, and queries the coordinators for free space once in
// pollsPerSpaceQuery polls.
const (
	pollInterval       = time.Second
	pollsPerSpaceQuery = 5
)

// Run calls Poll until ctx ends, so that initiators learn when a volume fills up or this node's
// path to it changes.
func (mon *Monitor) Run(ctx context.Context) {
	for polls := 0; clock.Sleep(ctx, clock.UntilTick(pollInterval)) == nil; polls++ {
		mon.Poll(ctx, polls%pollsPerSpaceQuery == 0)
	}
}

// Poll checks all volumes and units once. With space it also asks the coordinators for the free
// space.
func (mon *Monitor) Poll(ctx context.Context, space bool) {
	mon.pollVolumes(ctx, space)
	if gone := mon.deps.Exports.CheckUnits(); gone {
		mon.deps.Kick()
	}
	mon.deps.Exports.UpdateAccessStates()
	mon.deps.Limits.Refresh() // for the units that have come without the Reconciler
	mon.logStates(ctx)
}

// pollVolumes publishes each volume's path, applies its holds and checks its device's size. With
// space it also refreshes the cached free space that images report, and checks for ext4 errors.
func (mon *Monitor) pollVolumes(ctx context.Context, space bool) {
	if space {
		mon.querySpace(ctx)
	}
	for _, v := range mon.deps.Volumes.All() {
		att, release := v.TryBorrow()
		if att == nil {
			continue
		}
		if space {
			mon.checkExt4Errors(ctx, v, att)
		}
		mon.deps.Failover.PublishPath(v, att)
		if pt := mon.deps.Failover.Participant(v); pt != nil {
			pt.ApplyHolds(mon.deps.Holds.Of(v.ID)) // catches up on changes missed during an attach
		}
		if att.CheckSize() {
			_, reason := att.State()
			mon.deps.Log.Error("the size of a volume's device has changed",
				"volume", v.Name(), "device", att.Device.Path, "reason", reason.ReasonText())
		}
		release()
	}
}

// querySpace asks all coordinators concurrently. The queries to one node then share their packets, and a silent node
// delays the poll only once.
func (mon *Monitor) querySpace(ctx context.Context) {
	var asked sync.WaitGroup
	for _, v := range mon.deps.Volumes.All() {
		if att, release := v.TryBorrow(); att != nil {
			asked.Go(func() {
				defer release()
				att.QuerySpace(ctx, pollInterval) // a failure shows in the volume's state
			})
		}
	}
	asked.Wait()
}

// checkExt4Errors reports damage that the kernel has found in an ext4 mounted on this node. ext4
// counts errors and continues, whereas XFS shuts down. The count is in the superblock and stays
// until e2fsck has run.
func (mon *Monitor) checkExt4Errors(ctx context.Context, v *volumes.Volume, att *volumes.Attachment) {
	count, err := os.ReadFile("/sys/fs/ext4/" + filepath.Base(att.Device.Path) + "/errors_count")
	text := strings.TrimSpace(string(count))
	if err != nil || text == "" || text == "0" {
		att.FileSystemAlarm.Store(nil)
		return
	}
	alarm := fmt.Sprintf("the kernel found errors in its ext4 (%s so far): run `lunarctl volume repair %s`", text, v.Name())
	if was := att.FileSystemAlarm.Swap(&alarm); was != nil {
		return // already reported
	}
	mon.deps.Events.Record(ctx, records.Event{Kind: "volume.damaged", Volume: v.Name(), Text: "volume " + v.Name() + ": " + alarm})
}
