package model

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
	"lunar/internal/bars"
)

const (
	shortMovingRun = 15 * time.Second // without LUNAR_MINUTES
	movers         = 3
	holdBar        = 200 * time.Millisecond
	movesPerMinute = 10 // that must complete, kills and all
	maxStretch     = 3  // of a long run's duration, on a machine that is too slow for movesPerMinute
)

// TestImageMoves moves all images to and fro between two volumes under the hosts, and kills the coordinators of both.
func TestImageMoves(t *testing.T) {
	seed, duration := settings(t, shortMovingRun)
	timings := labtest.FaultTimings(t, patientLease)
	m := &movingRun{modelRun: newRun(t, seed, maxStretch*duration+extraLimit, timings), commands: load.NewLatencyLog()}
	m.volumes, m.judge = []string{lab.ClusterVolume, lab.OtherVolume}, m.judgeCommand
	m.logf("%v, LUNAR_SEED=%d", duration, seed)
	m.admin = m.newWorker(nil)
	defer m.admin.logOut()
	err := inTurn(
		m.setUp,
		func() error { return m.moveUnderKills(duration) },
		m.checkNodes,
		m.counter.settle,
		func() error { return m.evacuate(lab.OtherVolume) },
		func() error { return m.evacuate(lab.ClusterVolume) },
		m.lookEverywhere,
		m.admin.verifyThroughAllNodes,
		m.checkNodes,
		m.verifyBothByPlainKernel)
	if err != nil {
		m.fail(err)
	}
	t.Logf("faults: %v\n%v\n%v", m.injected, m.tally, &m.figures)
	t.Logf("%d steps of the counter, %d looks of the witnesses", len(m.counter.won), m.tally.successes("witness"))
	if err := context.Cause(m.ctx); err != nil {
		t.Fatalf("LUNAR_SEED=%d, after %v: %v", seed, m.failedAfter.Round(time.Millisecond), err)
	}
	m.checkCoverage(duration)
	longestHold := slices.Max(append(m.figures.holds, 0))
	bars.PromiseWithMargin(t, "the longest hold without a fault", longestHold, holdBar, 10*time.Second)
}

// movingRun is a run of TestImageMoves. The hosts of TestModel work on, and know nothing of volumes. Movers take
// the operators' place. A witness on each node checks that the disks look the same, and further hosts count on a
// reserved disk.
type movingRun struct {
	*modelRun
	admin     *worker
	counter   sharedCounter
	witnesses []*witness
	convoys   []*convoy
	resting   shelf[*convoy] // those that no mover has
	emptyFree int64          // bytes, of either volume

	calmFrom atomic.Int64     // the end of the last fault, in Unix nanoseconds; during one, never
	commands *load.LatencyLog // by LUN
	figures  moveFigures
}

func (m *movingRun) calmSince(t time.Time) bool { return t.UnixNano() > m.calmFrom.Load() }

// troubles has the setbacks that only a fault explains.
var troubles = []error{
	errBusy, errUnavailable, errNoSpace, setback("unit offline"), setback("outcome unknown"),
	setback("no such unit"), setback("copy failed"), setback("copy of an unknown unit"),
}

// judgeCommand times the commands of the moving images, and lets none fail because of a move.
func (m *movingRun) judgeCommand(lun uint16, began time.Time, result error) error {
	if int(lun) > len(m.chain)+len(origins) || !m.calmSince(began) { // the later LUNs are snapshots
		return result
	}
	m.commands.Add(load.Direct, fmt.Sprint(lun), began)
	if slices.Contains(troubles, result) {
		return fmt.Errorf("%s, without a fault", result.Error())
	}
	return result
}

func (m *movingRun) setUp() error {
	w := m.admin
	m.calmFrom.Store(math.MaxInt64)
	config := lab.ClusterConfig{OwnKernels: true, Size: volumeSize, OtherSize: volumeSize}
	err := inTurn(
		func() error { return m.startCluster(config, populate) },
		m.addOtherVolume, w.createImages,
		func() (err error) {
			m.counter.image, err = w.createImage(imageOrigin{name: "counter.img"}, chainSize, chainSize)
			return err
		},
		m.mapSteadily, m.awaitWhole, m.awaitLUNs, w.proveCacheHits,
		func() error { return m.counter.reserve(m.modelRun) })
	if err != nil {
		return err
	}
	m.convoys = []*convoy{newConvoy(m.chain[:]...), newConvoy(m.counter.image)}
	for _, im := range m.originals {
		m.convoys = append(m.convoys, newConvoy(im))
	}
	for _, c := range m.convoys {
		m.resting.add(c)
	}
	for _, n := range m.nodes {
		m.witnesses = append(m.witnesses, m.newWitness(n))
	}
	return m.lookEverywhere()
}

// addOtherVolume adds an empty volume that is made like the first.
func (m *movingRun) addOtherVolume() error {
	if _, err := lab.Run(m.ctx, "mkfs.xfs", "-q", m.cluster.OtherDevice.Path); err != nil {
		return err
	}
	add := api.AddVolume{Device: m.nodes[0].OtherPath.Path, Name: lab.OtherVolume, AllowUnfenced: true}
	return inTurn(
		func() error {
			return m.admin.demand("add the other volume", func(ctx context.Context, c *api.Client) error {
				_, err := c.AddVolume(ctx, add)
				return err
			}, api.Exists)
		},
		m.awaitWhole,
		func() error {
			return m.admin.demand("measure the empty volume", func(ctx context.Context, c *api.Client) error {
				space, err := c.VolumeSpace(ctx, lab.OtherVolume)
				m.emptyFree = space.Free
				return err
			})
		})
}

func (m *movingRun) mapSteadily() error {
	err := m.admin.demand("create the steady target", func(ctx context.Context, c *api.Client) error {
		_, err := c.CreateTargetFor(ctx, steadyTarget, api.AllInitiators)
		return err
	}, api.Exists)
	for _, im := range m.everyImage() {
		err = errors.Join(err, m.admin.demand("map "+im.name, func(ctx context.Context, c *api.Client) error {
			_, err := c.Map(ctx, steadyTarget, api.Map{Image: fullName(im.name), LUN: &im.lun, Share: true})
			return err
		}, api.Exists))
	}
	return err
}

// awaitLUNs waits until each node serves each image at both targets.
func (m *movingRun) awaitLUNs() error {
	return m.query("wait for the LUNs", func(ctx context.Context) error {
		for _, n := range m.nodes {
			targets, err := n.API.Targets(ctx)
			if err != nil {
				return err
			}
			online := 0
			for _, t := range targets {
				for _, l := range t.LUNs {
					if l.State == api.LUNOnline && !l.ReadOnly {
						online++
					}
				}
			}
			if online != 2*len(m.everyImage()) {
				return fmt.Errorf("%s has %+v", n.Name, targets)
			}
		}
		return nil
	})
}

func (m *movingRun) lookEverywhere() error {
	for _, w := range m.witnesses {
		w.logOut() // it has been idle, and may have missed a ping
		if err := w.lookAtAll(); err != nil {
			return err
		}
	}
	return nil
}

// moveUnderKills runs all workers for that long, and leaves the cluster whole and no move under way.
func (m *movingRun) moveUnderKills(duration time.Duration) error {
	if err := m.handOver(lab.OtherVolume); err != nil {
		return err
	}
	m.logf("the cluster serves")
	m.began = time.Now()
	m.calmFrom.Store(m.began.UnixNano())
	var moving, watching workerGroup
	stopHosts := m.startRoles(database, guest, chainer)
	for i, w := range m.witnesses {
		host := m.counter.hosts[i]
		watching.repeat(w.worker, "witness", w.lookAtSome)
		watching.repeat(host, "count", func() error { return m.counter.step(host) })
	}
	for range movers {
		w := &mover{worker: m.newWorker(nil), run: m}
		moving.repeat(w.worker, "trip", w.moveSome)
	}
	for m.ctx.Err() == nil && m.needsMoreKills(duration) {
		if err := m.killSome(duration > shortMovingRun); err != nil {
			m.fail(err)
		}
	}
	// A slow machine needs longer than a short run for the moves that checkCoverage demands.
	for until := time.Now().Add(time.Minute); m.ctx.Err() == nil && time.Now().Before(until) &&
		m.figures.count(moveDone) < m.leastMoves(duration); {
		time.Sleep(100 * time.Millisecond)
	}
	moving.stop()
	watching.stop()
	stopHosts()
	m.figures.underLoad = m.figures.count(moveDone)
	m.logf("the workers have stopped")
	return context.Cause(m.ctx)
}

// needsMoreKills reports whether the faults go on. A long run lasts until it has the moves that checkCoverage demands.
func (m *movingRun) needsMoreKills(duration time.Duration) bool {
	if duration > shortMovingRun && m.figures.count(moveDone) < m.leastMoves(duration) {
		duration *= maxStretch
	}
	return len(m.injected) == 0 || time.Since(m.began) < duration
}

// workerGroup runs workers that have one operation each.
type workerGroup struct {
	stopping atomic.Bool
	working  sync.WaitGroup
}

func (g *workerGroup) repeat(w *worker, name string, do func() error) {
	g.working.Go(func() {
		defer w.logOut()
		w.logOut() // its sessions have been idle
		for !g.stopping.Load() && w.ctx.Err() == nil {
			w.perform(operation{name: name, do: func(*worker) error { return do() }})
		}
	})
}

func (g *workerGroup) stop() {
	g.stopping.Store(true)
	g.working.Wait()
}

// killSome ends the coordinator of either volume after a calm. Afterwards the two mostly have different ones.
func (m *movingRun) killSome(mayPowerOff bool) error {
	w := m.admin
	f, volumeName := fault{name: "kill", most: 3 * time.Second, begin: kill}, oneOf(w.random, m.volumes)
	if mayPowerOff && w.oneIn(4) {
		f = powerFault
	}
	if err := inTurn(m.checkNodes, func() error { return m.pass(w.between(leastCalm, 2*mostCalm)) }); err != nil {
		return err
	}
	n, err := m.coordinatorOf(volumeName)
	if err != nil {
		return err
	}
	m.calmFrom.Store(math.MaxInt64)
	m.logf("%s of %s, which coordinates %s", f.name, n.Name, volumeName)
	f.name += " at " + volumeName
	err = inTurn(func() error { return w.strike(f, n, w.between(f.least, f.most)) }, m.awaitLUNs)
	if err == nil && !w.oneIn(4) {
		err = inTurn(func() error { return m.handOver(oneOf(w.random, m.volumes)) }, m.awaitLUNs)
	}
	m.calmFrom.Store(time.Now().UnixNano())
	return err
}

// handOver gives a volume to another node if its coordinator has both.
func (m *movingRun) handOver(volumeName string) error {
	first, firstErr := m.coordinatorOf(lab.ClusterVolume)
	other, otherErr := m.coordinatorOf(lab.OtherVolume)
	if err := errors.Join(firstErr, otherErr); err != nil || first != other {
		return err
	}
	m.admin.volume = volumeName
	return inTurn(func() error { return moveTo(m.admin, m.admin.otherThan(first)) }, m.awaitWhole)
}

// evacuate moves all images off a volume, which must get back its space: a deleted file may still be open.
func (m *movingRun) evacuate(volumeName string) error {
	const slack = mib // for inodes and folders
	errs := make([]error, len(m.convoys))
	var moving sync.WaitGroup
	for i, c := range m.convoys {
		if w := (&mover{worker: m.newWorker(nil), run: m}); c.volume == volumeName {
			moving.Go(func() { defer w.logOut(); errs[i] = w.travel(c, 0, nil) })
		}
	}
	moving.Wait()
	if err := errors.Join(errs...); err != nil {
		return err
	}
	want := m.emptyFree
	if volumeName == lab.ClusterVolume {
		want -= int64(len(templateData()))
	}
	return m.query("wait for the space of "+volumeName, func(ctx context.Context) error {
		space, err := m.nodes[0].API.VolumeSpace(ctx, volumeName)
		if err == nil && space.Free < want-slack {
			err = fmt.Errorf("%d bytes are free, not %d", space.Free, want)
		}
		return err
	})
}

// verifyBothByPlainKernel checks both file systems and all their files without Lunar. The images are on the other.
func (m *movingRun) verifyBothByPlainKernel() error {
	untouched := m.model.newDisk(template, initialSize, templateData())
	first := fileChecks{template: untouched.watch(sectorRange{0, initialSize}).checkRead}
	other := fileChecks{}
	for _, c := range m.convoys {
		for k, im := range c.images {
			other[im.name] = im.watch(im.all()).checkRead
			for _, s := range c.snapshots {
				name := filepath.Join(".lunar/snapshots", s.name, im.name)
				other[name] = func(data []byte) error { return s.check(k, data) }
			}
		}
	}
	ejectOther := func(ctx context.Context, c *api.Client) error { return c.EjectVolume(ctx, lab.OtherVolume) }
	return inTurn(
		func() error { return m.cluster.Eject(m.ctx) },
		func() error { return m.admin.demand("eject the other volume", ejectOther, api.NotFound) },
		m.checkDaemons, m.cluster.Stop,
		func() error { return m.checkFiles(m.cluster.Device, first) },
		func() error { return m.checkFiles(m.cluster.OtherDevice, other) })
}

// fileChecks has a check of the content of each file, by its path.
type fileChecks map[string]func([]byte) error

// checkFiles fails unless an ejected volume has exactly these files, beside Lunar's own notes.
func (m *movingRun) checkFiles(disk *lab.Loop, files fileChecks) error {
	if err := disk.CheckFileSystem(m.ctx, "xfs"); err != nil {
		return err
	}
	mount, err := m.lab.Mount(disk.Path, "after", "xfs", unix.MS_RDONLY)
	if err != nil {
		return err
	}
	defer mount.Close()
	var errs []error
	for name, check := range files {
		errs = append(errs, checkFile(mount.Path, name, check))
	}
	err = fs.WalkDir(os.DirFS(mount.Path), ".", func(name string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() && files[name] == nil && filepath.Dir(name) != ".lunar" {
			errs = append(errs, fmt.Errorf("the file %s is left over", name))
		}
		return err
	})
	return errors.Join(append(errs, err)...)
}

func (m *movingRun) leastMoves(duration time.Duration) int {
	return max(len(m.convoys), int(movesPerMinute*duration.Minutes()))
}

func (m *movingRun) checkCoverage(duration time.Duration) {
	if least := m.leastMoves(duration); m.figures.underLoad < least {
		m.t.Errorf("LUNAR_SEED=%d: %d moves have completed under the hosts, not %d", m.seed, m.figures.underLoad, least)
	}
	if duration < 5*time.Minute {
		return
	}
	for _, o := range operations {
		if m.tally.successes(o.name) == 0 && o.role != operator && o.role != administrator && o.role != resetter {
			m.t.Errorf("LUNAR_SEED=%d: %s has never succeeded", m.seed, o.name)
		}
	}
	for _, event := range moveEvents {
		if m.figures.count(event) == 0 {
			m.t.Errorf("LUNAR_SEED=%d: the run had no %s", m.seed, event)
		}
	}
}
