package model

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab/labtest"
)

// fault is something that happens to one node for a while.
type fault struct {
	name        string
	least, most time.Duration              // that it lasts
	harmless    bool                       // the node must not be fenced
	serves      bool                       // it goes on serving hosts
	spares      bool                       // the coordinator
	aims        bool                       // at the coordinator
	needsCopy   bool                       // on a mirror, it hits only a node with a copy
	required    bool                       // see injectMissing
	after       func(*worker) error        // runs when the cluster is whole again; may be nil
	begin, end  func(*worker, *node) error // a daemon that has ended is started after end
}

var (
	powerFault  = fault{name: "power", most: 4 * time.Second, begin: powerOff}
	recallFault = fault{name: "recall", most: 3 * time.Second, spares: true, begin: cutDuringRecall, end: reconnect}

	unfinishedFault = duringSnapshot("unfinished-kill", kill)
)

// faults returns all faults, with durations that suit the timings.
func faults(t labtest.Timings) []fault {
	return []fault{
		powerFault,
		recallFault,
		unfinishedFault,
		diskErrorsFault,
		lateWriteFault,
		duringSnapshot("unfinished-power", powerOff),
		{name: "kill", most: 3 * time.Second, begin: kill},
		{name: "stop", most: 3 * t.Lease / 2, begin: freeze, end: thaw},
		{name: "cut", most: 3 * t.Lease / 2, begin: isolate, end: reconnect},
		// This fault can outlast fencing by lease, so that the others take over from a node that still runs.
		{name: "unplug", most: 3 * (t.Lease + t.InFlight) / 2, begin: unplug, end: plugIn},
		{name: "path", least: time.Second, most: 5 * time.Second, serves: true, needsCopy: true,
			begin: cutPath, end: restorePath},
		{name: "slow", most: 4 * time.Second, harmless: true, serves: true, begin: slowDown, end: speedUp},
		stall("stall", 3*time.Second),
		stall("long-stall", 10*time.Second),
		stall("hang", 40*time.Second),
		{name: "array", least: 10 * time.Second, most: 40 * time.Second, harmless: true, serves: true,
			begin: pauseArray, end: resumeArray},
		// Fencing by lease is not safe if a whole machine sleeps through its lease (cluster.md).
		{name: "suspend", most: min(2*time.Second, t.Lease/4), harmless: true, serves: true,
			begin: suspend, end: resume},
		{name: "move", harmless: true, serves: true, spares: true, needsCopy: true, begin: moveTo},
	}
}

// stall returns the fault of a disk that answers one I/O after d.
func stall(name string, d time.Duration) fault {
	begin := func(_ *worker, n *node) error { return n.StallPath(d) }
	return fault{name: name, least: d, most: d, harmless: true, serves: true, needsCopy: true, begin: begin}
}

func faultNamed(all []fault, name string) (fault, error) {
	i := slices.IndexFunc(all, func(f fault) bool { return f.name == name })
	if i < 0 {
		return fault{}, fmt.Errorf("LUNAR_FAULTS: there is no fault %q", name)
	}
	return all[i], nil
}

func chosenFaults(all []fault) (chosen []fault, err error) {
	for name := range strings.FieldsFuncSeq(os.Getenv("LUNAR_FAULTS"), func(c rune) bool { return c == ',' }) {
		f, err := faultNamed(all, name)
		if err != nil {
			return nil, err
		}
		chosen = append(chosen, f)
	}
	if chosen == nil {
		return all, nil
	}
	return chosen, nil
}

// Bounds of the time between two faults.
const (
	leastCalm = 4 * time.Second
	mostCalm  = 8 * time.Second
)

// injectFaults injects one fault after the other, shuffled in each round. Every run opens with the
// same three, and calls startWorkers during the first. A long run adds disk errors and a blackout.
// It calls between after each later fault.
func (w *worker) injectFaults(until time.Time, startWorkers func(), between func() error) error {
	all := faults(w.timings)
	if w.mirrored {
		all = mirrorFaults(all, w.timings)
	} else if isLongRun() {
		all = append(all, repairFault, badSectorFault, blackoutFault())
	}
	thorough := time.Until(until) > thoroughRun || os.Getenv("LUNAR_FAULTS") != "" || w.mirrored && isLongRun()
	round, err := chosenFaults(all)
	if err != nil {
		return err
	}
	first := powerFault
	first.begin = func(w *worker, n *node) error {
		defer startWorkers()
		return inTurn(func() error { return w.zeroAndFlush(n) }, func() error { return powerOff(w, n) })
	}
	err = inTurn(
		func() error { return w.inject(first, true) },
		func() error { return w.inject(recallFault, false) },
		func() error { return w.inject(unfinishedFault, true) })
	if err == nil && isLongRun() {
		err = w.inject(diskErrorsFault, true)
	}
	if err == nil && isLongRun() && !w.mirrored {
		err = w.inject(blackoutFault(), true)
	}
	for err == nil && time.Now().Before(until) {
		for _, f := range shuffled(w.random, round) {
			if err == nil && time.Now().Add(f.least).Before(until) {
				err = inTurn(func() error { return w.inject(f, w.oneIn(2) && !f.spares || f.aims) }, between)
			}
		}
		err = cmp.Or(err, w.pass(retryPause))
	}
	if err == nil && thorough {
		return w.injectMissing(round)
	}
	return err
}

// thoroughRun is the duration beyond which a run must have had the required faults.
const thoroughRun = 5 * time.Minute

// injectMissing injects the required faults that have not had their turn, since a run can end within its first round.
func (w *worker) injectMissing(round []fault) error {
	for _, f := range round {
		if f.required && w.injected[f.name] == 0 {
			if err := w.inject(f, w.oneIn(2)); err != nil {
				return err
			}
		}
	}
	return nil
}

// inject runs a fault on a whole cluster, and the calm after it.
func (w *worker) inject(f fault, onCoordinator bool) error {
	lasts, calm, other := w.between(f.least, f.most), w.between(leastCalm, mostCalm), 1+w.random.IntN(len(w.nodes)-1)
	if err := w.checkNodes(); err != nil {
		return err
	}
	coordinator, err := w.coordinator()
	if err != nil {
		return err
	}
	n := coordinator
	if !onCoordinator {
		n = w.nodes[(slices.Index(w.nodes, coordinator)+other)%len(w.nodes)]
	}
	if !onCoordinator && w.mirrored && f.needsCopy {
		n = w.otherCopy(coordinator)
	}
	w.logf("%s of %s for %v; %s coordinates", f.name, n.Name, lasts.Round(time.Millisecond), coordinator.Name)
	return inTurn(func() error { return w.strike(f, n, lasts) }, w.countWrites, func() error { return w.pass(calm) })
}

// strike runs a fault on a node, and returns when the cluster is whole again.
func (w *worker) strike(f fault, n *node, lasts time.Duration) error {
	w.injected[f.name]++
	n.harmed = !f.harmless
	n.out.Store(!f.serves)
	err := inTurn(
		func() error { return f.begin(w, n) },
		func() error { return w.pass(lasts) })
	if f.end != nil { // also after a failure, or the lab could not end the node
		err = errors.Join(err, f.end(w, n))
	}
	if err == nil {
		err = w.awaitWhole()
	}
	if err == nil && w.mirrored { // the workers verify one copy, so the other has every acknowledged write too
		err = w.cluster.AwaitEqualCopies(settleLimit)
	}
	if err != nil {
		return fmt.Errorf("%s of %s: %w", f.name, n.Name, err)
	}
	if n.out.Swap(false) {
		n.outages.Add(1)
	}
	w.logf("the cluster is whole")
	if f.after != nil {
		if err := f.after(w); err != nil {
			return fmt.Errorf("after %s of %s: %w", f.name, n.Name, err)
		}
	}
	return nil
}

func kill(_ *worker, n *node) error        { n.Kill(); return nil }
func freeze(w *worker, n *node) error      { return n.Freeze(w.ctx) }
func thaw(_ *worker, n *node) error        { n.Thaw(); return nil }
func suspend(_ *worker, n *node) error     { n.Suspend(); return nil }
func resume(_ *worker, n *node) error      { n.Resume(); return nil }
func slowDown(_ *worker, n *node) error    { return n.SlowPath(30 * time.Millisecond) }
func speedUp(_ *worker, n *node) error     { return n.SlowPath(0) }
func cutPath(_ *worker, n *node) error     { return n.CutPath() }
func restorePath(_ *worker, n *node) error { return n.RestorePath() }
func powerOff(w *worker, n *node) error    { return n.PowerOff(w.ctx) }
func isolate(w *worker, n *node) error     { return n.Isolate(w.ctx) }
func reconnect(w *worker, n *node) error   { return n.Reconnect(w.ctx) }

// pauseArray stops the LUN for all nodes.
func pauseArray(w *worker, _ *node) error  { return w.cluster.PauseArray() }
func resumeArray(w *worker, _ *node) error { return w.cluster.ResumeArray() }

// unplug cuts the hosts' network too.
func unplug(w *worker, n *node) error {
	return errors.Join(n.Isolate(w.ctx), n.Host.Cut(w.ctx, w.cluster.Front))
}

func plugIn(w *worker, n *node) error {
	return errors.Join(n.Reconnect(w.ctx), n.Host.Restore(w.ctx, w.cluster.Front))
}

func moveTo(w *worker, n *node) error {
	return w.demand("move the volume", func(ctx context.Context, c *api.Client) error {
		_, err := c.MoveVolume(ctx, w.volume, n.Name)
		return err
	})
}
