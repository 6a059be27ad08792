package load

import (
	"context"
	"fmt"
	"sync"
	"time"

	"lunar/appliance/test/lab"
)

// ClusterLoad runs several BlockWriters and one HoleWriter through each node of a cluster. The
// caller must end it with Finish or Abandon.
type ClusterLoad struct {
	Record *LatencyLog

	pace        time.Duration
	limit       time.Duration // of each Disk
	blocks      int           // of each BlockWriter
	target      string
	paths       []Path
	writers     []*BlockWriter
	holeWriters []*HoleWriter
	disks       []*Disk
	stop        chan struct{}
	cancel      context.CancelFunc
	running     sync.WaitGroup
}

// The image holds a preallocated range for each BlockWriter, then holes for each HoleWriter.
const (
	writersPerNode = 3
	writerShare    = 2 << 20 // bytes
	holeShare      = 16 << 20
)

// Allocated returns how many bytes at the start of the image must be written before Start.
func Allocated(nodes int) int64 { return int64(nodes) * writersPerNode * writerShare }

// StartClusterLoad preallocates the writers' ranges and starts a load. The cluster must be serving
// its LUN.
func StartClusterLoad(ctx context.Context, c *lab.Cluster) (*ClusterLoad, error) {
	return StartPacedClusterLoad(ctx, c, 0)
}

// StartPacedClusterLoad is like StartClusterLoad, with a pause before each command.
func StartPacedClusterLoad(ctx context.Context, c *lab.Cluster, pace time.Duration) (*ClusterLoad, error) {
	return StartNarrowClusterLoad(ctx, c, pace, writerShare/Block)
}

// StartNarrowClusterLoad is like StartPacedClusterLoad, but each BlockWriter uses at most that many
// blocks. Under repeated snapshots every block becomes an extent.
func StartNarrowClusterLoad(ctx context.Context, c *lab.Cluster, pace time.Duration, blocks int) (*ClusterLoad, error) {
	return startClusterLoad(ctx, c, func(f *ClusterLoad) { f.pace, f.blocks = pace, min(blocks, f.blocks) })
}

// StartPatientClusterLoad is like StartClusterLoad, but a path counts as lost only after patientLimit.
func StartPatientClusterLoad(ctx context.Context, c *lab.Cluster) (*ClusterLoad, error) {
	return startClusterLoad(ctx, c, func(f *ClusterLoad) { f.limit = patientLimit })
}

func startClusterLoad(ctx context.Context, c *lab.Cluster, adjust func(*ClusterLoad)) (*ClusterLoad, error) {
	fill := fmt.Sprintf("write -P 0 0 %d", Allocated(len(c.Nodes)))
	if _, err := lab.QemuIO(ctx, c.Nodes[0].URL(lab.ClusterTarget), fill); err != nil {
		return nil, err
	}
	var paths []Path
	for _, n := range c.Nodes {
		paths = append(paths, Path{Name: n.Name, Portal: n.Portal()})
	}
	f := NewClusterLoad(lab.ClusterTarget, paths...)
	adjust(f)
	f.Start(ctx)
	return f, nil
}

// NewClusterLoad returns a load that is not started. It takes one path per node.
func NewClusterLoad(target string, paths ...Path) *ClusterLoad {
	return &ClusterLoad{Record: NewLatencyLog(), target: target, paths: paths, blocks: writerShare / Block}
}

// Disk returns a new initiator that prefers the i-th path. Do not call it while Finish runs.
func (f *ClusterLoad) Disk(i int) *Disk {
	var paths []Path
	for k := range f.paths {
		paths = append(paths, f.paths[(i+k)%len(f.paths)])
	}
	d := NewDisk(f.Record, f.target, fmt.Sprintf("iqn.2026-01.lunar.test:writer-%d", i%len(f.paths)), paths...)
	d.pace, d.limit = f.pace, f.limit
	f.disks = append(f.disks, d)
	return d
}

// Start starts the writers.
func (f *ClusterLoad) Start(ctx context.Context) {
	ctx, f.cancel = context.WithCancel(ctx)
	f.stop = make(chan struct{})
	f.running.Go(func() { f.Record.MeasureTimerLag(f.stop) })
	nodes, id := len(f.paths), 0
	for i := range f.paths {
		for range writersPerNode {
			w := NewBlockWriter(f.Record, uint32(id+1), Direct, f.Disk(i), f.Disk(i+1), int64(id)*writerShare, f.blocks)
			f.writers = append(f.writers, w)
			id++
		}
		base := Allocated(nodes) + int64(i)*holeShare
		f.holeWriters = append(f.holeWriters, NewHoleWriter(f.Record, uint32(1000+i), f.Disk(i), f.Disk(i+1), base, holeShare/chunk))
	}
	for _, w := range f.writers {
		f.running.Go(func() { w.Run(ctx, f.stop) })
	}
	for _, c := range f.holeWriters {
		f.running.Go(func() { c.Run(ctx, f.stop) })
	}
}

// Go runs do beside the writers until they stop, and records its error with theirs.
func (f *ClusterLoad) Go(ctx context.Context, do func(ctx context.Context, stop <-chan struct{}) error) {
	f.running.Go(func() {
		if err := do(ctx, f.stop); err != nil && ctx.Err() == nil {
			f.Record.Fail(err)
		}
	})
}

// FailBack returns every initiator to its preferred path.
func (f *ClusterLoad) FailBack() {
	for _, d := range f.disks {
		d.FailBack()
	}
}

// Abandon stops the load without verifying. It does nothing if the load has already ended.
func (f *ClusterLoad) Abandon() {
	if f.stop == nil {
		return
	}
	f.cancel()
	f.end()
}

func (f *ClusterLoad) end() {
	close(f.stop)
	f.running.Wait()
	f.cancel()
	f.stop = nil
	for _, d := range f.disks {
		d.Close()
	}
}

// Finish stops the load and verifies all acknowledged writes through every node. Errors are in
// Record.
func (f *ClusterLoad) Finish(ctx context.Context) {
	f.end()
	f.pace = 0
	for i := range f.paths {
		for _, w := range f.writers {
			d := f.Disk(i)
			f.running.Go(func() {
				defer d.Close()
				if err := w.Verify(ctx, d); err != nil {
					f.Record.Fail(err)
				}
			})
		}
		f.running.Wait()
	}
}

// Acknowledged counts the writers' writes.
func (f *ClusterLoad) Acknowledged() int {
	n := 0
	for _, w := range f.writers {
		n += int(w.Acknowledged.Load())
	}
	return n
}

// Ledger returns what has been acknowledged so far.
func (f *ClusterLoad) Ledger() Ledger { return NewLedger(f.writers...) }

// String summarizes the run. Call it after Finish.
func (f *ClusterLoad) String() string {
	return fmt.Sprintf("%d writes acknowledged, each read through every node; %d redirected and %d metadata operations; %d commands went on by another path; %d errors",
		f.Acknowledged(), f.Record.Count(Redirected), f.Record.Count(Metadata), f.Record.Count(PathLost), len(f.Record.Errors()))
}
