package model

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/internal/bars"
)

// failOverPlanned stops the hosts, and fails over. The model goes on as it is, so no write may be lost.
func (s *twoSites) failOverPlanned(underKill bool) error {
	old, next := s.primary, s.standby
	s.stopWorkers()
	old.logOut()
	failOver := func() error {
		began := time.Now()
		err := s.become(next, api.ReplicaPrimary, failoverOrder(api.FailoverReplica{}))
		if next.logf("the planned failover took %v", time.Since(began).Round(time.Millisecond)); !underKill {
			bars.AtMost(next.t, "a planned failover", time.Since(began), time.Minute)
		}
		return err
	}
	victim := oneOf(old.random, []*worker{old, next})
	return inTurn(
		func() error { return victim.besideKill(underKill, failOver) },
		func() error { return old.awaitRole(api.ReplicaStandby) },
		next.verifyThroughAllNodes,
		func() error { return s.checkIdentities(next) },
		func() error { s.changeRoles(); return nil },
		s.catchUp)
}

// failOverUnplanned cuts the link, and promotes the standby while the hosts of the old site write on.
func (s *twoSites) failOverUnplanned(underKill bool) error {
	old, next := s.primary, s.standby
	failOver := func() error {
		order := api.FailoverReplica{Unplanned: true, KeepIdentity: true}
		return s.become(next, api.ReplicaPrimary, failoverOrder(order))
	}
	var state [][]byte
	err := inTurn(
		s.loseLink,
		func() error { return next.besideKill(underKill, failOver) },
		func() error { return s.checkIdentities(next) },
		func() (err error) { state, err = s.download(next); return err },
		func() error { return s.oracle.judge(state, s.oracle.owed()) })
	if err != nil {
		return fmt.Errorf("unplanned failover to %s: %w", next.site, err)
	}
	s.stopWorkers()
	left := watchWhole(s.images)
	left.close()
	s.fork(state)
	s.changeRoles()
	next.sleep(next.between(0, leastCalm))
	if err := s.takeBack(old, left, underKill); err != nil {
		return fmt.Errorf("the old site %s: %w", old.site, err)
	}
	return nil
}

// loseLink cuts the link at any moment of a transfer, and then hears what both sites have to say.
func (s *twoSites) loseLink() error {
	w := s.primary
	s.startWatching()
	w.sleep(w.between(time.Second, leastCalm))
	w.logf("the link is lost")
	err := s.link.Cut(w.ctx)
	w.sleep(w.between(time.Second, leastCalm))
	s.stopWatching()
	for _, w := range []*worker{s.primary, s.standby} {
		err = errors.Join(err, w.query("ask for the age", func(ctx context.Context) error { return s.askAge(ctx, w) }))
	}
	w.logf("%s", s.oracle.owed().words)
	return err
}

// fork lets the model go on from the state that a failover has made.
func (s *twoSites) fork(state [][]byte) {
	s.oracle.close()
	for k, im := range s.images {
		was := im.disk
		im.disk = was.newDisk(was.name, len(was.sectors), state[k])
		im.source = was
		im.setSize(len(state[k]) / sectorSize)
		im.length = newLength(im)
	}
	s.oracle = newStandbyOracle(s.images)
}

// changeRoles starts the workers at the former standby.
func (s *twoSites) changeRoles() {
	s.standby.versions.Store(s.primary.versions.Load())
	s.primary, s.standby = s.standby, s.primary
	s.stopWorkers = s.primary.startWorkers()
}

// takeBack mends the link, and makes the old site a standby. It must keep what its hosts had left: first in its
// images, and then, when it has received a point of the new primary, as a point that has diverged.
func (s *twoSites) takeBack(old *worker, left copyWindows, underKill bool) error {
	release := func(ctx context.Context, c *api.Client) error {
		_, err := c.ReleaseReplica(ctx, replicaName, api.ReleaseReplica{})
		return err
	}
	var state [][]byte
	var name string
	check := func() error { _, _, err := instantOf(left, state); return err }
	return inTurn(
		func() error { return s.logInEverywhere(old) }, // a stale site serves only unbroken sessions
		func() error { return s.link.Restore(old.ctx) },
		func() error { return old.awaitRole(api.ReplicaStale) },
		func() (err error) { state, err = s.download(old); return err },
		check,
		func() error {
			return old.besideKill(underKill, func() error { return s.become(old, api.ReplicaStandby, release) })
		},
		s.catchUp,
		func() (err error) { name, err = s.newlyDiverged(old); return err },
		func() (err error) { _, state, err = s.readPoint(old.newWorker(nil), name); return err },
		check)
}

// logInEverywhere gives a worker a session with each node of its site.
func (s *twoSites) logInEverywhere(w *worker) (err error) {
	for _, n := range w.nodes {
		err = errors.Join(err, w.insist("log in", func() error {
			_, err := w.send(n, s.images[0].lun, capacityCommand())
			return err
		}))
	}
	return err
}

// newlyDiverged returns the last point that a site calls diverged, and notes that it has to stay.
func (s *twoSites) newlyDiverged(w *worker) (string, error) {
	r, err := w.replica()
	for _, p := range slices.Backward(r.Points) {
		if kept := (keptPoint{w, p.Name}); p.Diverged && !slices.Contains(s.diverged, kept) {
			s.diverged = append(s.diverged, kept)
			return p.Name, nil
		}
	}
	return "", errors.Join(err, fmt.Errorf("no further point has diverged: %+v", r.Points))
}

// download reads the live images of a site at which nobody writes.
func (s *twoSites) download(w *worker) (state [][]byte, err error) {
	defer w.logOut()
	for _, im := range s.images {
		data, err := w.download(im.lun)
		if err != nil {
			return nil, err
		}
		state = append(state, data)
	}
	return state, nil
}

// checkIdentities compares the NAAs at a new primary. It maps what an operator had unmapped at the point's instant.
func (s *twoSites) checkIdentities(w *worker) error {
	for _, im := range s.images {
		naa, err := w.mapLUN(im.name, im.lun)
		if err != nil {
			return err
		}
		if !bytes.Equal(naa, im.designator()) {
			return fmt.Errorf("%s has the NAA %x at %s, not %x", im.name, naa, w.site, im.designator())
		}
	}
	return nil
}

func failoverOrder(r api.FailoverReplica) apiCall {
	return func(ctx context.Context, c *api.Client) error {
		_, err := c.FailoverReplica(ctx, replicaName, r)
		return err
	}
}

// become repeats an order until a site has a role, as an administrator would after any failure.
func (s *twoSites) become(w *worker, role api.ReplicaRole, o apiCall) error {
	w.logf("is to become the %s", role)
	return w.insist(fmt.Sprintf("make %s the %s", w.site, role), func() error {
		err := w.try(o)
		if s.tell(w, err); err == nil {
			return nil
		}
		if r, _ := w.replica(); r.Role == role {
			return nil
		}
		return fmt.Errorf("%w: %w", errSkipped, err)
	})
}

func (w *worker) replica() (r api.Replica, err error) {
	err = w.query("show the replica", func(ctx context.Context) error {
		r, err = w.node().API.Replica(ctx, replicaName)
		return err
	})
	return r, err
}

func (w *worker) awaitRole(role api.ReplicaRole) error {
	return w.insist(fmt.Sprintf("wait until %s is %s", w.site, role), func() error {
		r, err := w.replica()
		if err == nil && r.Role != role {
			err = fmt.Errorf("%w: %+v", errSkipped, r)
		}
		return err
	})
}

// besideKill runs do. If kills, the site's coordinator is killed a moment after do has begun.
func (w *worker) besideKill(kills bool, do func() error) error {
	if !kills {
		return do()
	}
	var result chan error
	f := fault{name: "kill in a failover", most: time.Second, begin: func(killer *worker, n *node) error {
		result = make(chan error, 1)
		go func() { result <- do() }()
		killer.sleep(time.Duration(float64(2*time.Second) * killer.random.Float64() * killer.random.Float64()))
		return kill(killer, n)
	}}
	err := w.newWorker(nil).inject(f, true)
	if err != nil {
		w.fail(err)
	}
	if result != nil {
		err = errors.Join(err, <-result)
	}
	return err
}
