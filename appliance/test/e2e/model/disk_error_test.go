package model

import (
	"errors"
	"maps"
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

// diskErrorKind is a kind of request that fails once on a kind of node.
type diskErrorKind struct {
	request       string
	onCoordinator bool
}

// diskRequests tells the kinds of request apart.
var diskRequests = map[string]func(vdisk.IO) bool{
	"read":  func(io vdisk.IO) bool { return !io.Write && io.Length > 0 },
	"write": func(io vdisk.IO) bool { return io.Write },
	"flush": func(io vdisk.IO) bool { return io.Flush },
}

func (e diskErrorKind) String() string {
	if e.onCoordinator {
		return e.request + " on the coordinator"
	}
	return e.request + " on another node"
}

func allDiskErrors() (all []diskErrorKind) {
	for _, request := range slices.Sorted(maps.Keys(diskRequests)) {
		all = append(all, diskErrorKind{request, true}, diskErrorKind{request, false})
	}
	return all
}

// failSingleRequests injects each kind of disk error once, and lets the cluster become whole after each.
func failSingleRequests(w *worker, _ *node) error {
	for _, e := range shuffled(w.random, allDiskErrors()) {
		coordinator, err := w.coordinator()
		if err != nil {
			return err
		}
		n := coordinator
		if !e.onCoordinator {
			n = w.nodes[(slices.Index(w.nodes, n)+1+w.random.IntN(len(w.nodes)-1))%len(w.nodes)]
		}
		if !e.onCoordinator && w.mirrored {
			n = w.otherCopy(coordinator)
		}
		if err := inTurn(func() error { return w.failOneRequest(n, e) }, w.awaitWhole); err != nil {
			return err
		}
	}
	return nil
}

// failOneRequest fails one of the node's next requests of a kind, and counts it if it comes in time.
func (w *worker) failOneRequest(n *node, e diskErrorKind) error {
	left, hit := 1+w.random.IntN(maxDiskErrorAt), make(chan struct{}, 1)
	err := n.FailOneIO(&vdisk.Failure{
		Match: func(io vdisk.IO) bool {
			if diskRequests[e.request](io) {
				left--
			}
			return left == 0
		},
		Happened: func() {
			for _, affected := range w.nodes {
				// All nodes redirect to the coordinator. A mirror has another copy, and must hide the error.
				if (affected == n || e.onCoordinator) && !w.mirrored {
					affected.lastDiskError.Store(time.Now().UnixNano())
				}
			}
			hit <- struct{}{}
		},
	})
	for until := time.Now().Add(diskErrorWait); err == nil && len(hit) == 0 && time.Now().Before(until); {
		err = w.pass(retryPause)
	}
	err = errors.Join(err, n.FailOneIO(nil))
	if len(hit) > 0 {
		w.diskErrors[e]++
		w.logf("a %v, %s, has failed", e, n.Name)
	}
	return err
}

// requestsNeverFailed lists the kinds of request that no disk error has hit on any node.
func (r *modelRun) requestsNeverFailed() (missed []string) {
	for request := range diskRequests {
		hits := r.diskErrors[diskErrorKind{request, true}] + r.diskErrors[diskErrorKind{request, false}]
		if hits == 0 {
			missed = append(missed, request)
		}
	}
	return missed
}

// excuseMediumError tolerates a medium error from this node only if its disk or the coordinator's disk has failed a
// request since the command began.
func (n *node) excuseMediumError(began time.Time, result error) error {
	if errors.Is(result, errMediumError) && n.lastDiskError.Load() >= began.UnixNano() {
		return errDiskError
	}
	return result
}
