package guard

import (
	"errors"
	"time"
)

// An unmount takes time even after a shutdown, and a node may have many volumes. Killing a daemon that cannot begin any
// write protects nothing, and the restart prolongs the outage. Writes that began earlier may still be queued, however.
// So the guard does everything else at the deadline: it fails the multipath queues and stops feeding the watchdog.

// UnmountGrace is how long after its deadline a daemon may go on unmounting. The daemon gives an unmount up after
// the same time.
const UnmountGrace = 15 * time.Second

// gracePoll is how often the guard looks for a renewal during a grace period. A renewal sends no message.
const gracePoll = 20 * time.Millisecond

// BeginGrace postpones the kill by UnmountGrace, until the next Renew or Disarm, and reports whether the grace period is
// new. The daemon must have stopped all direct I/O and shut down all mounts, and no mount may write during its
// unmount. Add is refused meanwhile, and so is Watch for a new volume. BeginGrace must not run concurrently with Renew
// or Disarm.
func (g *Guard) BeginGrace() (began bool, err error) {
	g.withShared(func(w *sharedPage) {
		if began = w.beginGrace(); began {
			err = g.timer.rearm(graceEnd{w})
		}
	})
	return began, err
}

// graceEnd is the shared deadline, extended by its grace period if it has one.
type graceEnd struct{ shared *sharedPage }

func (e graceEnd) deadline() time.Duration {
	deadline, inGrace := e.shared.graceState()
	if inGrace {
		return deadline + UnmountGrace
	}
	return deadline
}

// checkArmed returns an error unless the daemon is killed at its deadline.
func (s *server) checkArmed() error {
	if deadline, inGrace := s.shared.graceState(); inGrace || s.disarmed && deadline == 0 {
		return errors.New("there is no deadline: renew it first")
	}
	return nil
}

// watchWithGrace is watch, continued for as long as each deadline that passes is renewed or cleared in a grace period.
func (s *server) watchWithGrace() (shutdownReason, error) {
	for {
		why, err := s.watch()
		if why == reasonDeadline {
			why, err = s.watchGrace()
		}
		if why != "" {
			return why, err
		}
	}
}

// watchGrace serves a daemon whose deadline has passed. It returns "" once the deadline is renewed or cleared.
func (s *server) watchGrace() (shutdownReason, error) {
	over := make(chan struct{})
	defer close(over)
	for first := true; ; first = false {
		now := Now()
		switch deadline, inGrace := s.shared.graceState(); {
		case deadline == 0 || now < deadline:
			return "", nil
		case !inGrace || now >= deadline+UnmountGrace:
			return reasonDeadline, nil
		}
		if first {
			for _, w := range s.devices {
				go s.failQueue(w.path, over)
			}
		}
		if err := s.sleepUntil(now + gracePoll); err != nil {
			return reasonBroken, err
		}
		if why, err := s.handleEvent(); why != "" {
			return why, err
		}
	}
}
