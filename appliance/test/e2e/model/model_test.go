package model

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/seeds"
)

const (
	shortRun   = 45 * time.Second // without LUNAR_MINUTES
	extraLimit = 15 * time.Minute // beyond the duration; catches hangs on a busy machine
)

func TestMain(m *testing.M) { labtest.Main(m) }

func TestModel(t *testing.T) {
	seed, duration := settings(t, shortRun)
	r := newRun(t, seed, duration+extraLimit, labtest.FaultTimings(t, patientLease))
	r.testModel(duration)
}

func (r *modelRun) testModel(duration time.Duration) {
	t, seed := r.t, r.seed
	r.logf("%v, LUNAR_SEED=%d", duration, seed)
	w := r.newWorker(nil)
	defer w.logOut()
	err := inTurn(
		w.setUp,
		func() error { return w.workUnderFaults(duration) },
		r.checkNodes,
		w.verifyThroughAllNodes,
		r.checkBackgroundPasses,
		r.checkNodes,
		r.verifyByPlainKernel)
	if err != nil {
		r.fail(err)
	}
	t.Logf("faults: %v\ndisk errors that hit: %v\n%v\n%v\n%v", r.injected, r.diskErrors, r.tally, &r.writes, &r.formats)
	t.Logf("%d hits in the read caches", r.cacheHits)
	if r.cluster != nil {
		t.Log(r.cluster.CacheLosses())
	}
	if err := context.Cause(r.ctx); err != nil {
		t.Fatalf("LUNAR_SEED=%d, after %v: %v", seed, r.failedAfter.Round(time.Millisecond), err)
	}
	for _, o := range operations {
		if r.tally.successes(o.name) == 0 && takesPart(o.role) && !slices.Contains(r.omitted, o.name) {
			t.Errorf("LUNAR_SEED=%d: %s has never succeeded", seed, o.name)
		}
	}
	if missed := r.requestsNeverFailed(); isLongRun() && len(missed) > 0 {
		t.Errorf("LUNAR_SEED=%d: no disk error has hit these kinds of request: %v", seed, missed)
	}
	if r.formats.reflinks.Load() == 0 || r.formats.chained.Load() == 0 {
		t.Errorf("LUNAR_SEED=%d: the run has compared %v", seed, &r.formats)
	}
	if r.writes.direct <= r.writes.redirected && !r.mirrored {
		t.Errorf("LUNAR_SEED=%d: no more than half of the other nodes' writes were direct", seed)
	}
}

func isLongRun() bool { return os.Getenv("LUNAR_MINUTES") != "" }

func settings(t *testing.T, usual time.Duration) (seed uint64, duration time.Duration) {
	seed, duration = seeds.One(t), usual
	if text := os.Getenv("LUNAR_MINUTES"); text != "" {
		minutes, err := strconv.ParseFloat(text, 64)
		labtest.Check(t, err)
		duration = time.Duration(minutes * float64(time.Minute))
	}
	return seed, duration
}

// modelRun is what the workers of a test share.
type modelRun struct {
	t       *testing.T
	site    string   // "" unless there are two
	omitted []string // operations
	seed    uint64
	timings labtest.Timings
	lab     *lab.Lab
	cluster *lab.Cluster
	nodes   []*node
	backups string // folder
	began   time.Time
	tally   *resultCounts

	sharedKernel bool // the nodes have this machine's, so all but the coordinator redirect
	mirrored     bool // the volume lies on local disks, so all but the coordinator redirect

	volumes []string // that each node must serve
	// judge sees the result of each command that was answered, and returns it or a worse one.
	judge func(lun uint16, began time.Time, result error) error

	ctx         context.Context // ends at the first failure, which is its cause
	cancel      context.CancelCauseFunc
	failOnce    sync.Once
	failedAfter time.Duration

	turns     sync.RWMutex // an operation of the administrator excludes all others
	model     *model
	chain     [2]*image
	originals []*image
	clones    shelf[*image]
	snapshots shelf[*snapshot]
	points    []*snapshot // guarded by the order of thinImage
	filling   sync.Mutex  // held while the volume is full
	luns      *lunNumbers
	formats   formatState

	workers         atomic.Uint32
	versions, links atomic.Int64
	copying         atomic.Int64 // copies that want a dense chain

	// The rest belongs to the goroutine that injects the faults.
	injected   map[string]int
	diskErrors map[diskErrorKind]int // that have hit a request
	writes     writeCounts
	cacheHits  uint64
}

// layoutMemory is so low that coordinators keep forgetting parts of their layouts.
const layoutMemory = 4 << 10

func newRun(t *testing.T, seed uint64, limit time.Duration, timings labtest.Timings) *modelRun {
	ctx, l := labtest.Open(t, limit, "qemu-img", "mkfs.xfs", "xfs_repair", "xfs_db", "xfs_io", "fallocate", "ip")
	l.FinishDelay = finishDelay
	l.LayoutMemory = layoutMemory
	l.DefragmentDelay = defragmentDelay
	r := &modelRun{
		t: t, seed: seed, lab: l, backups: l.Path("backups"), began: time.Now(), tally: newTally(), timings: timings,
		model: new(model), luns: newLUNNumbers(), injected: map[string]int{}, volumes: []string{lab.ClusterVolume},
		diskErrors: map[diskErrorKind]int{},
		judge:      func(_ uint16, _ time.Time, result error) error { return result },
	}
	r.ctx, r.cancel = context.WithCancelCause(ctx)
	t.Cleanup(func() { r.cancel(nil) })
	return r
}

// fail ends the run. Only the first failure counts: it makes all that is under way fail too.
func (r *modelRun) fail(err error) {
	r.failOnce.Do(func() {
		r.failedAfter = time.Since(r.began)
		r.cancel(err)
	})
}

func (r *modelRun) logf(format string, args ...any) {
	r.t.Helper()
	r.t.Log(strings.TrimSpace(time.Now().Format(timeOfDay)+" "+r.site), fmt.Sprintf(format, args...))
}

// images returns the images that all operations may use.
func (r *modelRun) images() []*image { return slices.Concat(r.originals, r.clones.list()) }

func (r *modelRun) original(name string) *image {
	return r.originals[slices.IndexFunc(r.originals, func(im *image) bool { return im.name == name })]
}

// workUnderFaults runs all workers for that long, and leaves the cluster whole.
func (w *worker) workUnderFaults(duration time.Duration) error {
	stop := func() {}
	start := sync.OnceFunc(func() { stop = w.startWorkers() })
	w.logf("the cluster serves")
	w.began = time.Now()
	administer := func() error { return w.administer(duration) }
	if err := w.injectFaults(w.began.Add(duration), start, administer); err != nil {
		w.fail(err)
	}
	w.catchUp()
	if w.ctx.Err() == nil {
		_ = administer() // the cause of ctx tells
	}
	stop()
	w.logf("the workers have stopped")
	return context.Cause(w.ctx)
}

// startWorkers starts the workers of all roles. The caller must call stop, which waits until they have logged out.
func (r *modelRun) startWorkers() (stop func()) { return r.startRoles(roles...) }

func (r *modelRun) startRoles(roles ...*role) (stop func()) {
	stopping := make(chan struct{})
	var working sync.WaitGroup
	for _, as := range roles {
		for _, home := range r.homesOf(as) {
			w := r.newWorker(home)
			working.Go(func() { w.work(as, stopping) })
		}
	}
	return sync.OnceFunc(func() {
		close(stopping)
		working.Wait()
	})
}

// homesOf returns the home of each worker of a role.
func (r *modelRun) homesOf(as *role) []*node {
	if as.perNode {
		return r.nodes
	}
	return make([]*node, as.count)
}
