package model

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"path"
	"regexp"
	"slices"
	"sync"
	"time"

	"lunar/appliance/api"
)

// watchPause lies between two steps of a watcher.
const watchPause = 150 * time.Millisecond

// startWatching sends one point after the other, notes what both sites promise, and compares the standby's newest
// point again and again, until stopWatching.
func (s *twoSites) startWatching() {
	ctx, cancel := context.WithCancel(s.primary.ctx)
	var watching sync.WaitGroup
	repeat := func(at *worker, step func(*worker)) {
		w := at.newWorker(nil)
		watching.Go(func() {
			for ; ctx.Err() == nil; w.sleep(watchPause) {
				step(w)
			}
		})
	}
	repeat(s.primary, func(w *worker) {
		s.tell(w, s.vary(ctx, w))
		s.tell(w, s.send(ctx, w))
		if w.oneIn(4) {
			s.tell(w, s.verifySites(ctx, w))
		}
	})
	repeat(s.primary, func(w *worker) { _ = s.askAge(ctx, w) }) // a node that is silent promises nothing
	repeat(s.standby, func(w *worker) { _ = s.askAge(ctx, w) })
	repeat(s.standby, func(w *worker) {
		if err := s.inspect(w); err != nil {
			w.fail(err)
		}
	})
	s.stopWatching = func() {
		cancel()
		watching.Wait()
	}
}

// particulars are the parts of a message that differ each time.
var particulars = regexp.MustCompile(`[\w.:/-]*\d[\w.:/-]*`)

// tell logs a failure that a fault may explain, unless a similar one was logged.
func (s *twoSites) tell(w *worker, err error) {
	if err == nil {
		return
	}
	if _, known := s.told.LoadOrStore(particulars.ReplaceAllString(err.Error(), ""), true); !known {
		w.logf("%s: %v", api.CodeOf(err), err)
	}
}

// vary changes how points travel. Stamps shrink so much that faults would seldom meet a compressed transfer.
func (s *twoSites) vary(ctx context.Context, w *worker) error {
	ctx, cancel := context.WithTimeout(ctx, queryLimit)
	defer cancel()
	plain, rate := !w.oneIn(3), oneOf(w.random, []int64{0, 0, 4 * mib})
	_, err := w.node().API.ChangeReplica(ctx, replicaName, api.ChangeReplica{NoCompress: &plain, Rate: &rate})
	return err
}

// send orders a point. Its success promises all that was written before.
func (s *twoSites) send(ctx context.Context, w *worker) error {
	ctx, cancel := context.WithTimeout(ctx, orderLimit)
	defer cancel()
	asked := time.Now()
	p, err := w.node().API.RunReplica(ctx, replicaName)
	if err == nil {
		words := fmt.Sprintf("a run that began at %s has sent %s", asked.Format(timeOfDay), p.Name)
		s.oracle.hear(sitePromise{asked, words})
	}
	return err
}

// verifySites may be interrupted by a fault, but must never find a difference.
func (s *twoSites) verifySites(ctx context.Context, w *worker) error {
	ctx, cancel := context.WithTimeout(ctx, orderLimit)
	defer cancel()
	v, err := w.node().API.VerifyReplica(ctx, replicaName)
	if v.Differed > 0 {
		w.fail(fmt.Errorf("the sites differ: %q", v.Findings))
	}
	if err == nil && v.Failed > 0 {
		return fmt.Errorf("a verification could not read: %q", v.Findings)
	}
	return err
}

// askAge notes how far a site says that the standby is behind: in its status, or in the quicker list of replicas.
func (s *twoSites) askAge(ctx context.Context, w *worker) error {
	ctx, cancel := context.WithTimeout(ctx, queryLimit)
	defer cancel()
	n, asked := w.node(), time.Now()
	var status api.Status
	var err error
	if w.oneIn(4) {
		status, err = n.API.Status(ctx)
	} else {
		status.Replicas, err = n.API.Replicas(ctx)
	}
	if err == nil && (len(status.Replicas) != 1 || status.Replicas[0].Newest == "") {
		err = fmt.Errorf("no point is named: %+v", status.Replicas)
	}
	if err != nil {
		return err
	}
	r := status.Replicas[0]
	behind := time.Duration(r.BehindNS)
	s.oracle.hear(sitePromise{asked.Add(-behind), fmt.Sprintf("asked at %s, %s of the %s said that %s is %v behind",
		asked.Format(timeOfDay), n.Name, r.Role, r.Newest, behind)})
	return nil
}

// inspect compares the standby's newest point.
func (s *twoSites) inspect(w *worker) error {
	owed := s.oracle.owed()
	name, state, err := s.readPoint(w, "")
	if err == nil {
		err = errors.Join(s.oracle.judge(state, owed), s.passing.judge(name, owed))
	}
	if err != nil {
		return fmt.Errorf("the newest point %s of %s: %w", name, w.site, err)
	}
	return nil
}

// readPoint reads all images of a point, or for "" of the newest, as a host of a test does. A name must stand for
// the same data each time, at both sites. The worker is of no other use afterwards.
func (s *twoSites) readPoint(w *worker, point string) (name string, state [][]byte, err error) {
	end := func(ctx context.Context, c *api.Client) error { return c.EndReplicaTest(ctx, replicaName, true) }
	var test api.ReplicaTest
	err = w.insist("begin a test", func() error {
		err := w.try(func(ctx context.Context, c *api.Client) (err error) {
			test, err = c.TestReplica(ctx, replicaName,
				api.TestReplica{Point: point, Allow: []string{w.initiator()}, NoCHAP: true})
			return err
		})
		if s.tell(w, err); err != nil && tolerable(err) { // it may have begun nevertheless
			_ = w.try(end)
		}
		return err
	})
	if err != nil {
		return point, nil, err
	}
	if state, err = s.readTest(w, test); err != nil {
		return test.Point, nil, err
	}
	sum := sha256.Sum256(slices.Concat(state...))
	if was, known := s.sums[test.Point]; known && was != sum {
		return test.Point, nil, fmt.Errorf("point %s has changed", test.Point)
	}
	s.sums[test.Point] = sum
	return test.Point, state, w.demand("end the test", end, api.NotFound)
}

func (s *twoSites) readTest(w *worker, test api.ReplicaTest) (state [][]byte, err error) {
	w.target = test.Target
	defer w.logOut()
	passing, err := s.passing.read(w, test)
	if err != nil {
		return nil, err
	}
	for _, im := range s.images {
		lun := slices.IndexFunc(test.LUNs, func(l api.ReplicaTestLUN) bool { return path.Base(l.Image) == im.name })
		if lun < 0 || len(test.Images) != len(s.images)+passing {
			return nil, fmt.Errorf("it has the images %v, not %v", test.Images, namesOf(s.images))
		}
		data, err := w.download(test.LUNs[lun].Number)
		if err != nil {
			return nil, err
		}
		state = append(state, data)
	}
	return state, nil
}
