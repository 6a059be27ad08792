package guard

import (
	"context"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/device"
	"lunar/datapath/drbd"
)

// DRBD freezes the I/O of a primary that has lost its peer, until the daemon allows it to go on alone. A killed daemon
// never does, and cannot exit while its I/O is frozen. Neither can its file systems be shut down. So the guard thaws
// that I/O, which reports the frozen writes as done although the peer lacks them. That is safe only after the kill.
//
// The guard also demotes a primary that is still connected, so that both copies stay current through the failover.

// A demotion is tried this often. After that the next daemon demotes.
const (
	abandonTries = 3
	abandonLimit = time.Minute
	abandonPause = 100 * time.Millisecond
)

// abandonMirrors starts to demote the mirrors among the watched devices, if the daemon has been killed.
func (s *server) abandonMirrors(killError error) (wait func()) {
	var all sync.WaitGroup
	for _, w := range s.devices {
		if !device.IsMirrorLayer(w.path) {
			continue // opening it, or asking for its identity, could wait for a stuck queue
		}
		all.Go(func() {
			if killError != nil {
				s.awaitDeath()
			}
			s.abandonMirror(w)
		})
	}
	return all.Wait
}

func (s *server) abandonMirror(w *watchedDevice) {
	f, _, err := w.open(0)
	if err != nil {
		return
	}
	defer func() { _ = f.Close() }()
	r, isOpen := drbd.ResourceOfFront(int(f.Fd()))
	if !isOpen {
		return
	}
	// The next daemon waits for this lock (AwaitUnmarked), or the guard could demote that daemon's primary.
	_ = unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_RDLCK, Start: maxLock, Len: 1})
	for range abandonTries {
		ctx, cancel := context.WithTimeout(context.Background(), abandonLimit)
		err := r.Abandon(ctx)
		cancel()
		s.log.Error("demoting a mirror", "device", w.path, "at", int64(Now()), "error", errorText(err))
		if err == nil {
			return
		}
		time.Sleep(abandonPause)
	}
}
