package model

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"sync"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

const (
	replicaName    = "model"
	replicationRun = 20 * time.Minute // without LUNAR_MINUTES
	ownKernelsRun  = 4 * time.Minute  // likewise
	roundTime      = 5 * time.Minute  // of work, for each round of failovers
	siteVolumeSize = 2 << 30

	// leastDirect is the percentage of the other nodes' writes that must be direct. It is below that of TestModel,
	// since the first write of each block after each point is redirected.
	leastDirect = 20
)

// notReplicated has the operations that TestReplication leaves out: its oracle knows a fixed set of images, and its
// nodes have no /ClusterStorage. Resets do not concern the other site.
var notReplicated = []string{
	"write bytes to the file", "copy between files", "write beside shared blocks", "read across a snapshot",
	"clone image", "clone snapshot", "change a cached clone", "pin and map a backup",
	"backup of clones", "backup", "restore", "restore in place", "delete backups", "fill the volume", resetName,
}

// TestReplication replicates a volume under the workers, while nodes of both sites die and the link is cut. Between
// such times the sites change their roles, planned and unplanned, and each also while a coordinator is killed.
func TestReplication(t *testing.T) { testReplication(t, replicationRun, true) }

// TestReplicationOnOwnKernels is TestReplication with direct I/O. A site needs three nodes to outlast the loss of one.
func TestReplicationOnOwnKernels(t *testing.T) { testReplication(t, ownKernelsRun, false) }

func testReplication(t *testing.T, usual time.Duration, sharedKernel bool) {
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("make suite NAME=replication runs it")
	}
	if _, err := exec.LookPath("wirefilter"); err != nil {
		t.Skipf("%v: run appliance/test/packages.sh link", err)
	}
	seed, duration := settings(t, usual)
	s := newTwoSites(t, seed, 2*duration+4*extraLimit)
	near, far := s.primary, s.standby
	near.sharedKernel, far.sharedKernel = sharedKernel, sharedKernel
	near.logf("%v, LUNAR_SEED=%d", duration, seed)
	failovers := slices.Repeat([]func() error{
		func() error { return s.failOverPlanned(false) }, func() error { return s.failOverUnplanned(false) },
		func() error { return s.failOverUnplanned(true) }, func() error { return s.failOverPlanned(true) },
	}, max(1, int(duration/roundTime)/2))
	work := func() error { return s.workUnderFaults(duration / time.Duration(len(failovers)+1)) }
	steps := []func() error{s.setUp, s.receiveBesideCoordinator, work}
	for _, failOver := range failovers {
		steps = append(steps, failOver, work)
	}
	if err := inTurn(append(steps, s.receiveBesideCoordinator, s.finish)...); err != nil {
		near.fail(err)
	}
	s.stopWatching()
	s.stopWorkers()
	t.Logf("faults: %s %v, %s %v, %d cuts; %d points compared, %d of them under faults\n%v", s.primary.site,
		s.primary.injected, s.standby.site, s.standby.injected, s.cuts, len(s.sums), s.underFaults, near.tally)
	writes := writeCounts{near.writes.direct + far.writes.direct, near.writes.redirected + far.writes.redirected}
	t.Logf("%v\n%v", &writes, s.passing)
	if err := context.Cause(near.ctx); err != nil {
		t.Fatalf("LUNAR_SEED=%d: %v", seed, err)
	}
	if s.underFaults == 0 {
		t.Errorf("LUNAR_SEED=%d: no point has arrived under faults", seed)
	}
	if !sharedKernel && writes.directPercent() < leastDirect {
		t.Errorf("LUNAR_SEED=%d: less than %d %% of the other nodes' writes were direct", seed, leastDirect)
	}
}

// twoSites is a run of TestReplication. Each site is a modelRun, with a worker for its administrator. They share the
// model and the images, with which only the primary works.
type twoSites struct {
	primary, standby *worker
	link             *lab.Link
	images           []*image
	oracle           *standbyOracle
	passing          *passingImage

	stopWorkers, stopWatching func()

	sums              map[string][sha256.Size]byte // of each point that was read
	diverged          []keptPoint
	cuts, underFaults int
	told              sync.Map // the failures that were logged
}

// keptPoint is a point that a site must never lose.
type keptPoint struct {
	at   *worker
	name string
}

func newTwoSites(t *testing.T, seed uint64, limit time.Duration) *twoSites {
	near, far := newRun(t, seed, limit, siteTimings), newRun(t, ^seed, limit, siteTimings)
	far.ctx, far.cancel, far.model, far.tally, far.luns = near.ctx, near.cancel, near.model, near.tally, near.luns
	near.site, far.site, near.omitted, far.omitted = "near", "far", notReplicated, notReplicated
	return &twoSites{
		primary: near.newWorker(nil), standby: far.newWorker(nil), sums: map[string][sha256.Size]byte{},
		stopWorkers: func() {}, stopWatching: func() {}, passing: newPassingImage(),
	}
}

func (s *twoSites) setUp() error {
	near, far := s.primary, s.standby
	config := lab.ClusterConfig{Size: siteVolumeSize, OwnKernels: !near.sharedKernel}
	return inTurn(
		func() error { return near.startCluster(config, populate) },
		func() error { return far.startCluster(config) },
		s.layLink, s.createImages, near.awaitWhole, far.awaitWhole, near.useCopyBeforeWrite, far.useCopyBeforeWrite,
		near.proveCacheHits,
		func() error {
			rules := api.SiteRules{Allow: []string{lab.ClusterVolume}}
			return lab.Pair(near.ctx, near.cluster, near.site, far.cluster, far.site, rules)
		},
		func() error {
			s.oracle, s.stopWorkers = newStandbyOracle(s.images), near.startWorkers()
			_, err := near.node().API.CreateReplica(near.ctx, api.CreateReplica{
				Name: replicaName, Sources: []string{lab.ClusterVolume}, Site: far.site, To: lab.ClusterVolume,
				EveryNS: int64(time.Minute),
			})
			return err
		},
		s.catchUp)
}

func (s *twoSites) layLink() (err error) {
	near := s.primary
	s.link, err = near.lab.Link(near.ctx, near.cluster.Network, s.standby.cluster.Network, lab.LongLine)
	if err != nil || !near.sharedKernel { // Measure needs sockets on the nodes
		return err
	}
	figures, err := s.link.Measure(near.ctx)
	near.logf("the link: %v", figures)
	return err
}

// createImages makes the model's images, and maps the template too, which nobody changes.
func (s *twoSites) createImages() error {
	near, far := s.primary, s.standby
	if err := near.createImages(); err != nil {
		return err
	}
	far.chain, far.originals = near.chain, near.originals
	fixed := &image{disk: near.model.newDisk(template, initialSize, templateData()), size: initialSize, lun: near.luns.take()}
	s.images = append(near.allImages(), fixed)
	for _, im := range s.images {
		im.length = newLength(im)
	}
	return near.export(fixed)
}

func newLength(im *image) *disk {
	return im.newDisk("the length of "+im.name, 1, []byte(lengthSector(im.all().count)))
}

// siteTimings apply to runs of any length, because the six nodes of two sites keep a small machine busy.
var siteTimings = labtest.Timings{Lease: patientLease, InFlight: lab.DefaultInFlight}

// siteFaults has the faults of the nodes of both sites.
var siteFaults = func() []fault {
	power := powerFault
	power.least, power.most = time.Second, 3*siteTimings.Lease/2
	power.end = func(w *worker, n *node) error { return errors.Join(n.RestorePath(), reconnect(w, n)) }
	all := []fault{power}
	for _, name := range []string{"kill", "kill", "kill", "kill", "stop", "move"} {
		f, _ := faultNamed(faults(siteTimings), name)
		all = append(all, f)
	}
	return all
}()

// workUnderFaults lets that time pass, while each site and the link have one fault after the other. It leaves all
// three whole, and the workers running.
func (s *twoSites) workUnderFaults(duration time.Duration) error {
	until, before := time.Now().Add(duration), len(s.sums)
	s.startWatching()
	var injecting sync.WaitGroup
	repeat := func(w *worker, step func(*worker) error) {
		injecting.Go(func() {
			for time.Now().Before(until) && w.ctx.Err() == nil {
				if err := step(w); err != nil {
					w.fail(err)
				}
			}
		})
	}
	repeat(s.primary, (*worker).injectSiteFault)
	repeat(s.standby, (*worker).injectSiteFault)
	repeat(s.primary.newWorker(nil), s.cutLink)
	repeat(s.primary.newWorker(nil), func(w *worker) error {
		w.sleep(w.between(0, mostCalm))
		return s.passing.advance(w)
	})
	injecting.Wait()
	s.stopWatching()
	s.underFaults += len(s.sums) - before
	return inTurn(
		func() error { return context.Cause(s.primary.ctx) },
		func() error { return s.passing.leave(s.primary) },
		s.catchUp)
}

// injectSiteFault aims most faults at the coordinator, which sends and as a rule receives.
func (w *worker) injectSiteFault() error {
	f := oneOf(w.random, siteFaults)
	if w.sharedKernel && f.name == "stop" { // a stopped coordinator keeps its mount unless fencing works
		f, _ = faultNamed(siteFaults, "kill")
	}
	return inTurn(
		func() error { return w.pass(w.between(0, 2*mostCalm)) },
		func() error { return w.inject(f, !w.oneIn(4) && !f.spares) })
}

// cutLink cuts the link after a while, now and then for so long that TCP gives up.
func (s *twoSites) cutLink(w *worker) error {
	w.sleep(w.between(mostCalm, 4*mostCalm))
	lasts := w.between(0, 6*time.Second)
	if w.oneIn(6) {
		lasts = w.between(30*time.Second, 45*time.Second)
	}
	w.logf("the link is cut for %v", lasts.Round(time.Millisecond))
	s.cuts++
	err := s.link.Cut(w.ctx)
	w.sleep(lasts)
	return errors.Join(err, s.link.Restore(w.ctx))
}

// catchUp sends a point and compares it. The watch must be stopped.
func (s *twoSites) catchUp() error {
	w := s.primary
	err := w.insist("send a point", func() error {
		if err := s.send(w.ctx, w); err != nil {
			return fmt.Errorf("%w: %w", errSkipped, err)
		}
		return nil
	})
	if err != nil {
		return err
	}
	return s.inspect(s.standby.newWorker(nil))
}

// finish compares both sites with the model of the images at rest, reads what had diverged once more, and checks the
// file systems.
func (s *twoSites) finish() error {
	s.stopWorkers()
	steps := []func() error{s.primary.verifyThroughAllNodes, s.catchUp}
	steps = append(steps, func() error { return s.verifySites(s.primary.ctx, s.primary) })
	for _, p := range s.diverged {
		steps = append(steps, func() error {
			_, _, err := s.readPoint(p.at.newWorker(nil), p.name)
			return err
		})
	}
	for _, w := range []*worker{s.primary, s.standby} {
		steps = append(steps, w.checkNodes, func() error { w.logOut(); return w.cluster.Eject(w.ctx) },
			w.cluster.Stop, func() error { return w.cluster.CheckFileSystem(w.ctx) })
	}
	return inTurn(steps...)
}
