package guard

import (
	"errors"
	"sync"
	"time"

	"lunar/datapath/device"
)

// A multipath map without a path keeps the dead daemon's writes, and delivers them when a path returns. By then their
// hosts may have written newer data through another node. The shutdown of a file system and the daemon's last threads
// wait for the same queue.

// queueInterval is how often a map is told to fail its queue. One call is not enough: it has no effect while a lost
// path still counts as active, and multipathd turns queueing on again whenever a path returns.
const queueInterval = 250 * time.Millisecond

// stopQueueing is device.StopQueueing. Tests replace it.
var stopQueueing = device.StopQueueing

// failQueues keeps each watched device from queueing until it is idle, or until the guard exits. It returns at once.
// The channel is closed when all devices are idle.
func (s *server) failQueues() <-chan struct{} {
	var all sync.WaitGroup
	for _, w := range s.devices {
		idle := make(chan struct{})
		go func() { // on its own, since opening or closing the device may wait for the queue
			defer close(idle)
			<-s.terminated
			for s.mayBeWritten(w) {
				time.Sleep(queueInterval)
			}
		}()
		all.Go(func() { s.failQueue(w.path, idle) })
	}
	done := make(chan struct{})
	go func() { all.Wait(); close(done) }()
	return done
}

func (s *server) failQueue(path string, idle <-chan struct{}) {
	for failed := false; ; {
		stopped, err := stopQueueing(path)
		if stopped || err != nil && !failed {
			s.log.Error("telling multipath to fail its queued I/O", "device", path, "error", errorText(err))
		}
		failed = err != nil
		select {
		case <-idle:
			return
		case <-time.After(queueInterval):
		}
	}
}

// mayBeWritten reports whether a write of the dead daemon may still reach the device. It leaves the device alone after
// the proof, because the next daemon may be mounting it.
func (s *server) mayBeWritten(w *watchedDevice) bool {
	<-s.checkToken
	defer func() { s.checkToken <- struct{}{} }()
	return !s.proven && errors.Is(w.checkIdle(), errBusy)
}
