package model

import (
	"errors"
	"slices"
	"time"

	"lunar/appliance/test/lab/vdisk"
)

// diskErrorsFault chooses its own nodes, since a failed write moves the coordinator.
var diskErrorsFault = fault{name: "disk-errors", harmless: true, serves: true, aims: true, begin: failSingleRequests}

const (
	diskErrorWait  = 3 * time.Second // for a request of the chosen kind
	maxDiskErrorAt = 4               // so many such requests may come until one fails
)

var errMediumError = errors.New("MEDIUM ERROR")

const errDiskError setback = "MEDIUM ERROR during a disk error"

// diskError is a kind of request that fails once on a kind of node.
type diskError struct {
	request       string
	matches       func(vdisk.IO) bool
	onCoordinator bool
}

func (e diskError) String() string {
	if e.onCoordinator {
		return e.request + " on the coordinator"
	}
	return e.request + " on another node"
}

func allDiskErrors() (all []diskError) {
	for _, onCoordinator := range []bool{true, false} {
		all = append(all,
			diskError{"read", func(io vdisk.IO) bool { return !io.Write && io.Length > 0 }, onCoordinator},
			diskError{"write", func(io vdisk.IO) bool { return io.Write }, onCoordinator},
			diskError{"flush", func(io vdisk.IO) bool { return io.Flush }, onCoordinator})
	}
	return all
}

// failSingleRequests injects each kind of disk error once, and lets the cluster become whole after each.
func failSingleRequests(w *worker, _ *node) error {
	for _, e := range shuffled(w.random, allDiskErrors()) {
		n, err := w.coordinator()
		if err != nil {
			return err
		}
		if !e.onCoordinator {
			n = w.nodes[(slices.Index(w.nodes, n)+1+w.random.IntN(len(w.nodes)-1))%len(w.nodes)]
		}
		if err := inTurn(func() error { return w.failOneRequest(n, e) }, w.awaitWhole); err != nil {
			return err
		}
	}
	return nil
}

// failOneRequest fails one of the node's next requests of a kind, and counts it if it comes in time.
func (w *worker) failOneRequest(n *node, e diskError) error {
	left, hit := 1+w.random.IntN(maxDiskErrorAt), make(chan struct{}, 1)
	err := n.FailOneIO(&vdisk.Failure{
		Match: func(io vdisk.IO) bool {
			if e.matches(io) {
				left--
			}
			return left == 0
		},
		Happened: func() {
			w.lastDiskError.Store(time.Now().UnixNano())
			hit <- struct{}{}
		},
	})
	for until := time.Now().Add(diskErrorWait); err == nil && len(hit) == 0 && time.Now().Before(until); {
		err = w.pass(retryPause)
	}
	err = errors.Join(err, n.FailOneIO(nil))
	if len(hit) > 0 {
		w.diskErrors[e.String()]++
		w.logf("a %v, %s, has failed", e, n.Name)
	}
	return err
}

// judgeMediumError tolerates a medium error only if a disk has failed a request since the command began.
func (r *modelRun) judgeMediumError(_ uint16, began time.Time, result error) error {
	if errors.Is(result, errMediumError) && r.lastDiskError.Load() >= began.UnixNano() {
		return errDiskError
	}
	return result
}
