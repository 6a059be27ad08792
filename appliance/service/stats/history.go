package stats

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/node/export"
	"lunar/appliance/node/peers"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/stats/timeseries"
	"lunar/datapath/trace"
	"lunar/internal/clock"
)

// HistoryFolder holds the history, in the state directory.
const HistoryFolder = "history"

const (
	historyTimeout  = 5 * time.Second // for the lanes, the volumes or another node to answer
	databaseReserve = 128 << 20       // free bytes of the state disk that the history leaves alone
)

// HistoryDeps holds the arguments of NewHistory.
type HistoryDeps struct {
	Node     string // this node's name
	Log      *slog.Logger
	StateDir string
	Tracing  *Tracing
	Peers    *peers.Client
	Exports  *export.Table
	Volumes  func(context.Context) ([]api.Volume, error)

	LocalVolumes *volumes.Table // for the hits of the read cache

	HostNames func(context.Context) map[string]string // by initiator, in lower case
}

// History returns what the nodes have recorded during the last 30 days. Each node records the I/O that it serves, from
// the counters that the lanes keep anyway, and a query merges the nodes.
type History struct {
	deps    HistoryDeps
	store   func() *timeseries.Store         // opens the store at the first use, so that it delays no start
	failure atomic.Pointer[string]           // why the last measurement was not recorded, or nil
	growth  atomic.Pointer[map[string]int64] // bytes per day by WWID; nil until the first forecast
}

// NewHistory returns a History. It starts no goroutine.
func NewHistory(d HistoryDeps) *History {
	open := func() *timeseries.Store { return timeseries.Open(filepath.Join(d.StateDir, HistoryFolder)) }
	return &History{deps: d, store: sync.OnceValue(open)}
}

// RegisterPeerRoutes serves this node's part of the history.
func (h *History) RegisterPeerRoutes(mux *http.ServeMux) {
	ioHistoryCall.Serve(h.deps.Peers, mux, func(_ context.Context, q timeseries.Query) (nodeHistory, error) {
		return h.localIO(q), nil
	})
	usageCall.Serve(h.deps.Peers, mux, func(_ context.Context, q timeseries.UsageQuery) (usageByVolume, error) {
		return h.store().Usage(q), nil
	})
}

// SeriesName returns the name under which an object's I/O is stored.
func SeriesName(kind api.HistoryKind, name string) string { return string(kind) + "/" + name }

// sleepUntilNext waits for the next multiple of step. A jump of the clock does not prolong the wait.
func sleepUntilNext(ctx context.Context, step time.Duration) {
	_ = clock.Sleep(ctx, min(step, time.Until(time.Now().Truncate(step).Add(step)))) // callers check ctx
}

// RecordIO records each minute, and the rest of a minute when ctx ends.
func (h *History) RecordIO(ctx context.Context) {
	if !h.deps.Tracing.commands.Enabled() {
		return
	}
	watch, err := h.deps.Tracing.commands.Watch(ctx)
	if err != nil { // the node is stopping
		return
	}
	defer watch.Close()
	var hits map[string]uint64
	for began := time.Now(); ctx.Err() == nil; {
		sleepUntilNext(ctx, time.Minute)
		limited, cancel := context.WithTimeout(context.WithoutCancel(ctx), historyTimeout)
		seen, err := watch.Take(limited)
		cancel()
		if err != nil { // the counts stay for the next measurement
			continue
		}
		now := time.Now()
		length := now.Sub(began)
		began = now
		series := h.seriesOf(&seen)
		hits = h.addCacheHits(series, hits)
		h.write(func(s *timeseries.Store) error { return s.Add(now.Add(-length/2), length, series) })
	}
}

func (h *History) seriesOf(seen *trace.Report) timeseries.Series {
	series := timeseries.Series{}
	images := sync.OnceValue(h.deps.Exports.LUNImages)
	for key, counts := range seen.Counts {
		read := &counts.Ops[trace.Read]
		write := &counts.Ops[trace.Write]
		c := timeseries.Counts{
			timeseries.Reads: float64(read.Times.Count()), timeseries.ReadBytes: float64(read.Bytes),
			timeseries.Writes: float64(write.Times.Count()), timeseries.WriteBytes: float64(write.Bytes),
			timeseries.Wait: float64(read.Times.Sum + write.Times.Sum),
		}
		if c == (timeseries.Counts{}) {
			continue
		}
		series.Add(timeseries.Total, c)
		if key.Initiator != "" {
			series.Add(SeriesName(api.HistoryHost, key.Initiator), c)
		}
		if lun := images().Of(key); lun.Volume != "" {
			series.Add(SeriesName(api.HistoryImage, lun.Image), c)
			series.Add(SeriesName(api.HistoryVolume, lun.Volume), c)
		}
	}
	return series
}

// addCacheHits adds each volume's hits since the counts in before, and returns the present counts, by volume ID.
func (h *History) addCacheHits(series timeseries.Series, before map[string]uint64) map[string]uint64 {
	now := map[string]uint64{}
	for _, v := range h.deps.LocalVolumes.All() {
		hits := before[v.ID]
		if att, release := v.TryBorrow(); att != nil {
			hits = att.Counters().CachedRead.IOs
			release()
		}
		now[v.ID] = hits
		if hits >= before[v.ID] { // otherwise the volume was attached again, and counts from zero
			hits -= before[v.ID]
		}
		if hits > 0 {
			series.AddHits(timeseries.Total, float64(hits))
			series.AddHits(SeriesName(api.HistoryVolume, v.Name()), float64(hits))
		}
	}
	return now
}

var errStateDiskFull = errors.New("its state disk is almost full")

// write changes the store if the disk has room. It logs the first of consecutive failures.
func (h *History) write(change func(*timeseries.Store) error) {
	var disk unix.Statfs_t
	err := errStateDiskFull
	if unix.Statfs(h.deps.StateDir, &disk) != nil || disk.Bavail*uint64(disk.Bsize) >= databaseReserve {
		err = change(h.store())
	}
	if err == nil {
		h.failure.Store(nil)
		return
	}
	text := fmt.Sprintf("node %s cannot record history: %v", h.deps.Node, err)
	if h.failure.Swap(&text) == nil {
		h.deps.Log.Warn(text)
	}
}
