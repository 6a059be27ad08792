package model

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/load"
	"lunar/iscsi/scsi"
)

// worker is a host or an operator. It does one operation at a time, and has a session with each node.
type worker struct {
	*modelRun
	random *rand.Rand
	id     uint32
	target string
	volume string // where it maps and resizes images
	home   *node  // where its operations begin; nil: at any node
	paths  map[*node]loggedInPath
}

// loggedInPath is a session, and the number of outages that its node had had at the login.
type loggedInPath struct {
	*session
	outages int64
}

func (r *modelRun) newWorker(home *node) *worker {
	id := r.workers.Add(1)
	random := rand.New(rand.NewPCG(r.seed, uint64(id)))
	return &worker{
		modelRun: r, random: random, id: id, target: lab.ClusterTarget, volume: lab.ClusterVolume, home: home,
		paths: map[*node]loggedInPath{},
	}
}

func (w *worker) initiator() string { return fmt.Sprint(lab.InitiatorPrefix, "worker-", w.id) }

// hasMultipath reports whether the worker asks for the ALUA states. A node that is cut off refuses the I/O of such a
// worker, and holds that of the others. The first worker, which injects the faults, must not be held.
func (w *worker) hasMultipath() bool { return w.id%2 == 1 }

func (w *worker) logOut() {
	for n := range w.paths {
		w.drop(n)
	}
}

func (w *worker) drop(n *node) {
	if p, ok := w.paths[n]; ok {
		p.close()
		delete(w.paths, n)
	}
}

// errSkipped is the result of an operation that found nothing to work on.
var errSkipped = errors.New("skipped")

// setback is a failure that a fault or another operation can explain. Its text has no particulars,
// so that equal ones can be counted.
type setback string

func (s setback) Error() string { return string(s) }

const (
	errNoLogin     setback = "no login"
	errPathLost    setback = "path lost"
	errBusy        setback = "BUSY"
	errNoSpace     setback = "SPACE ALLOCATION FAILED"
	errUnavailable setback = "port unavailable"
	errNoUnit      setback = "no such unit"
	errAborted     setback = "aborted"
	errCleared     setback = "TASK ABORTED"
	errTooLate     setback = "answered before the abort"
	errFileAccess  setback = "no access to the file"
)

// senseSetbacks has the sense data that a host may get. An I/O error is not among them: see excuseMediumError.
var senseSetbacks = map[uint32]setback{
	0x02040C: errUnavailable,
	0x020412: "unit offline",
	0x044400: "outcome unknown",
	0x052100: "beyond the end", // the node has yet to learn of a resize
	0x052500: errNoUnit,        // or of a mapping
	0x072707: errNoSpace,
	0x0A0000: "copy beyond the end",
	0x0A0D01: "copy failed",
	0x0A0D02: "copy of an unknown unit",
}

const (
	senseWriteError  = 0x030C00
	senseReadError   = 0x031100
	senseMiscompare  = 0x0E1D00
	keyUnitAttention = 6
	maxAttentions    = 16 // that one command gets in a row
)

var errMiscompare = errors.New("MISCOMPARE")

// tolerable reports whether the test goes on after an operation with this result.
func tolerable(err error) bool {
	return err == nil || errors.Is(err, errSkipped) || errors.As(err, new(setback))
}

func resultOf(a load.CommandResult) error {
	switch s, known := senseSetbacks[a.Sense]; {
	case a.Status == scsi.Busy, a.Status == scsi.TaskSetFull, a.Key() == keyUnitAttention:
		return errBusy
	case a.Status == scsi.TaskAborted: // by another worker's reset
		return errCleared
	case a.Sense == senseMiscompare:
		return errMiscompare
	case a.Sense == senseReadError, a.Sense == senseWriteError:
		return fmt.Errorf("%w: %w", errMediumError, a.Err())
	case known:
		return s
	}
	return a.Err()
}

// exchange runs talk in the worker's session with a node.
func (w *worker) exchange(n *node, talk func(*session) error) error {
	outages := n.outages.Load()
	if p, ok := w.paths[n]; !ok || p.outages != outages {
		w.drop(n)
		s, err := login(w.ctx, n.portal, w.target, w.initiator(), w.id)
		if err != nil {
			w.sleep(retryPause)
			return errNoLogin
		}
		w.paths[n] = loggedInPath{s, outages}
	}
	err := talk(w.paths[n].session)
	if err == nil || errors.Is(err, errHung) {
		return err
	}
	w.drop(n)
	return fmt.Errorf("%w: %w", errPathLost, err)
}

// send runs a command through a node, and repeats it only after a unit attention.
func (w *worker) send(n *node, lun uint16, c command) ([]byte, error) {
	var a load.CommandResult
	var began time.Time
	err := w.exchange(n, func(s *session) (err error) {
		if w.hasMultipath() && !s.askedForGroups {
			s.askedForGroups = true
			if _, err = s.run(lun, command{cdb: load.ReportGroups(), in: 256}); err != nil {
				return err
			}
		}
		began = time.Now()
		if a, err = s.run(lun, c); err != nil {
			return err
		}
		return w.luns.rescanIfReused(s, lun, a)
	})
	if err == nil {
		err = w.judge(lun, began, n.excuseMediumError(began, resultOf(a)))
	}
	if err != nil {
		return nil, fmt.Errorf("command %#02x to LUN %d through %s: %w", c.cdb[0], lun, n.Name, err)
	}
	return a.Data, nil
}

// giveUpTime is the least time that a host takes to give a path up.
const giveUpTime = 5 * time.Second

// change enters a change into the model and carries it out by do. The worker has claimed the sectors.
func (w *worker) change(im *image, what string, first int, contents [][]string, do func() error) error {
	return w.carryOut(im.begin(what, first, contents), do)
}

// carryOut runs do, and finishes the change with its result.
func (w *worker) carryOut(c *change, do func() error) error {
	err := do()
	c.finish(err)
	if errors.Is(err, errPathLost) || errors.Is(err, errFileAccess) {
		w.giveUp(err)
	}
	return err
}

// giveUp waits as long as a host does before it takes another path (design.md, "Order of writes").
func (w *worker) giveUp(cause error) {
	if !errors.Is(cause, os.ErrDeadlineExceeded) { // else that time has passed in waiting for a ping's reply
		w.sleep(giveUpTime)
	}
}

// changeBy is change for a SCSI command.
func (w *worker) changeBy(n *node, im *image, what string, first int, contents [][]string, c command) error {
	return w.sendChange(n, im, im.begin(what+" through "+n.Name, first, contents), c)
}

// sendChange carries a change out by a SCSI command.
func (w *worker) sendChange(n *node, im *image, entry *change, c command) error {
	entry.cacheable = !c.fua
	return w.carryOut(entry, func() error {
		_, err := w.send(n, im.lun, c)
		return err
	})
}

// sleep returns early if the test has failed.
func (r *modelRun) sleep(d time.Duration) {
	select {
	case <-time.After(d):
	case <-r.ctx.Done():
	}
}

const (
	patience   = 4 * time.Minute // for what has to succeed once a fault is over
	retryPause = 200 * time.Millisecond
)

// insist repeats try, which has to be idempotent, for as long as it has setbacks.
func (r *modelRun) insist(what string, try func() error) error {
	for began := time.Now(); ; r.sleep(retryPause) {
		err := try()
		switch {
		case err == nil:
			return nil
		case !tolerable(err):
			return fmt.Errorf("%s: %w", what, err)
		case time.Since(began) > patience, r.ctx.Err() != nil:
			return fmt.Errorf("%s: no success within %v: %s", what, time.Since(began).Round(time.Second), err.Error())
		}
		r.tally.countSetback(err)
	}
}
