// Package sanpaths counts this node's SAN paths to each volume, and reports the paths that have failed or vanished.
//
// The kernel forgets a path that stays away: Fibre Channel removes the SCSI device after dev_loss_tmo, and a node that
// boots with a broken cable never sees the path. So the monitor stores the largest number of paths that have worked
// at the same time, and expects that number until an administrator resets it.
//
// The monitor also reports multipath maps whose queueing would keep a failover by lease from finishing.
package sanpaths

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/words"
	"lunar/appliance/node/events"
	"lunar/appliance/node/fence"
	"lunar/appliance/node/peers"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/problemkind"
	"lunar/datapath/device"
	"lunar/internal/clock"
	"lunar/internal/durable"
)

const (
	countInterval = 2 * time.Second
	fileName      = "san-paths.json" // in the state directory
	maxNamed      = 8                // volumes in a problem's text

	// With many volumes, those that have all their paths take turns.
	volumesPerTurn = 8
	maxTurns       = 4
)

// forgetCall is the call of ForgetSANPaths.
var forgetCall = peers.Route[struct{}, struct{}]{Path: "/node/v1/san-paths/forget", Timeout: peers.Timeout}

// Deps holds the arguments of NewMonitor.
type Deps struct {
	Node     string // this node's name
	Log      *slog.Logger
	StateDir string
	Events   *events.Recorder
	Peers    *peers.Client
	Volumes  *volumes.Table
}

// Monitor keeps the DiskPaths of each volume current.
type Monitor struct {
	d    Deps
	file string

	mu       sync.Mutex     // guards expected and round, and is held during a count
	expected map[string]int // by diskKey; only disks with several paths
	round    int            // counts the periodic counts

	saveMu sync.Mutex     // guards saved, and is held while the file is written
	saved  map[string]int // the file's content
}

// NewMonitor returns a Monitor with the stored numbers. It starts no goroutine.
func NewMonitor(d Deps) *Monitor {
	m := &Monitor{d: d, file: filepath.Join(d.StateDir, fileName)}
	data, err := os.ReadFile(m.file)
	if err == nil {
		err = json.Unmarshal(data, &m.saved)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		d.Log.Warn("cannot read the saved SAN path counts; ignoring them", "file", m.file, "error", err)
	}
	m.expected = maps.Clone(m.saved)
	return m
}

// Run counts the paths until ctx ends.
func (m *Monitor) Run(ctx context.Context) {
	for failing := false; ; {
		m.count(true)
		err := m.save()
		if err != nil && !failing {
			m.d.Log.Warn("cannot save the SAN path counts", "file", m.file, "error", err)
		}
		failing = err != nil
		if clock.Sleep(ctx, clock.UntilTick(countInterval)) != nil {
			return
		}
	}
}

// diskKey changes when a volume moves to another LUN, which may have fewer paths.
func diskKey(v *volumes.Volume) string { return v.ID + " " + v.Record().WWID }

// Count updates the DiskPaths of all volumes. It waits for no disk.
// It forgets no volume, since it may be called during the start, before the volumes are known.
func (m *Monitor) Count() { m.count(false) }

// isDue reports whether a periodic count includes the volume at index, which last had the given paths.
func isDue(round, index, volumeCount int, last api.DiskPaths) bool {
	turns := min(1+(volumeCount-1)/volumesPerTurn, maxTurns)
	return last.Working == 0 || last.Degraded() || index%turns == round%turns
}

func (m *Monitor) count(periodic bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	expected := map[string]int{}
	if periodic {
		m.round++
	} else {
		maps.Copy(expected, m.expected)
	}
	all := m.d.Volumes.All()
	for i, v := range all {
		// If only the coordinator's device leads to a disk, each move would lose paths.
		if !v.Record().Abilities().AnyCoordinator {
			continue
		}
		key := diskKey(v)
		most := m.expected[key]
		if att, release := v.TryBorrow(); att != nil {
			path := att.Device.Path
			byLease := att.Fencer.Method() == string(fence.Lease)
			release()
			if !periodic || isDue(m.round, i, len(all), v.DiskPaths()) {
				count := device.CountPaths(path)
				// Failed paths do not raise the number: a map may briefly hold both a dead path and its successor.
				most = max(most, count.Working)
				v.SetDiskPaths(api.DiskPaths{Working: count.Working, Total: max(count.Total, most)})
				v.EndlessQueue.Store(byLease && device.LateWritesOf(path).EndlessQueue)
			}
		} else {
			v.EndlessQueue.Store(false)
			v.SetDiskPaths(api.DiskPaths{})
		}
		if most > 1 {
			expected[key] = most
		}
	}
	m.expected = expected
}

func (m *Monitor) save() error {
	m.saveMu.Lock()
	defer m.saveMu.Unlock()
	m.mu.Lock()
	expected := m.expected // Count replaces the map and never changes it
	m.mu.Unlock()
	if maps.Equal(expected, m.saved) {
		return nil
	}
	data, err := json.Marshal(expected)
	if err == nil {
		err = durable.ReplaceFile(m.file, data, durable.Private)
	}
	if err == nil {
		m.saved = expected
	}
	return err
}

// Problems returns one problem for all volumes that have lost paths on this node, and one for all volumes that have
// EndlessQueue. It only reads memory.
func (m *Monitor) Problems() (problems []api.Problem) {
	var degraded, endless []string
	for _, v := range m.d.Volumes.All() {
		if paths := v.DiskPaths(); paths.Degraded() {
			degraded = append(degraded, fmt.Sprintf("%s (%s working)", v.Name(), paths))
		}
		if v.EndlessQueue.Load() {
			endless = append(endless, v.Name())
		}
	}
	subject := problemkind.Subject{Name: m.d.Node}
	if len(degraded) > 0 {
		problems = append(problems, problemkind.SANPaths.Newf(subject,
			"node %s has lost SAN paths to %s", m.d.Node, volumeList(degraded)))
	}
	if len(endless) > 0 {
		problems = append(problems, problemkind.EndlessQueue.Newf(subject,
			"node %s fences %s by lease, but its multipath queues I/O without a time limit",
			m.d.Node, volumeList(endless)))
	}
	return problems
}

// volumeList sorts the volumes, and names the first of them.
func volumeList(names []string) string {
	slices.Sort(names)
	list := strings.Join(names[:min(len(names), maxNamed)], ", ")
	if more := len(names) - maxNamed; more > 0 {
		list += " and " + words.Count(more, "more volume")
	}
	return list
}

// ForgetSANPaths serves DELETE /v1/nodes/{node}/lost-paths. The node then expects the paths that its kernel has now.
func (m *Monitor) ForgetSANPaths(ctx context.Context, node string) error {
	_, err := forgetCall.On(ctx, m.d.Peers, node, struct{}{})
	if err == nil {
		m.d.Events.Record(ctx, records.Event{Kind: "node.forget-paths",
			Text: fmt.Sprintf("node %s no longer expects the SAN paths that were removed", node)})
	}
	return err
}

func (m *Monitor) forget(context.Context, struct{}) (struct{}, error) {
	m.mu.Lock()
	m.expected = nil
	m.mu.Unlock()
	m.Count()
	return struct{}{}, m.save()
}

// RegisterPeerRoutes serves forgetCall.
func (m *Monitor) RegisterPeerRoutes(mux *http.ServeMux) {
	forgetCall.Serve(m.d.Peers, mux, m.forget)
}
