package guard

import (
	"errors"
	"fmt"
	"os"
	"slices"

	"lunar/datapath/device/nbddev"
	"lunar/datapath/gate/gateproc"
	"lunar/datapath/md"
)

// The gate process dies with the daemon, and its legs then hold all I/O (FailClosed in package gate). A killed daemon
// cannot exit while it waits for that I/O, and its file systems cannot be unmounted. So the guard disconnects the legs.
// md may then report writes as done that no disk has, which is safe only after the kill.
//
// The guard leaves fronts and arrays to the next daemon. They lead nowhere, and changing them could race with it.

// guardedLeg is a leg with the descriptors that its teardown needs. They are not kept as files, because the runtime
// would poll the socket, and wake the guard for each request.
type guardedLeg struct {
	leg             nbddev.Leg
	process, socket int
}

// addLeg takes ownership of fds. It identifies the leg now, since the next daemon may give the path to another one.
func (s *server) addLeg(r daemonRequest, fds descriptors) error {
	if _, exists := s.legs[r.Leg]; exists {
		return errors.Join(fmt.Errorf("%s is already guarded", r.Path), fds.close())
	}
	legs, err := nbddev.List()
	if err != nil {
		return errors.Join(err, fds.close())
	}
	i := slices.IndexFunc(legs, func(l nbddev.Leg) bool { return l.Path() == r.Path })
	if i < 0 { // the daemon has just disconnected it
		return fds.close()
	}
	s.legs[r.Leg] = guardedLeg{leg: legs[i], process: fds[0], socket: fds[1]}
	return nil
}

func (s *server) removeLeg(id uint64) error {
	l, exists := s.legs[id]
	if !exists {
		return nil
	}
	delete(s.legs, id)
	return descriptors{l.process, l.socket}.close()
}

// tearDownMirrors starts to fail the I/O of all legs, once the daemon cannot tell a host of the outcome. It runs beside
// the shutdowns, so that neither can delay the other.
//
// An error does not void the guard's proof, because a leg that is still connected keeps its front from becoming idle.
func (s *server) tearDownMirrors(killError error) (wait func()) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		if len(s.legs) == 0 {
			return
		}
		if killError != nil {
			s.awaitDeath()
		}
		err := s.tearDownLegs()
		s.log.Error("disconnected the legs of mirrors", "legs", len(s.legs), "at", int64(Now()), "error", errorText(err))
	}()
	return func() { <-done }
}

// tearDownLegs ends legs that may belong to several processes, since a lost one is replaced.
func (s *server) tearDownLegs() error {
	var processes, sockets []*os.File
	var legs []nbddev.Leg
	for _, l := range s.legs {
		processes = append(processes, os.NewFile(uintptr(l.process), "gate process"))
		sockets = append(sockets, os.NewFile(uintptr(l.socket), "leg"))
		legs = append(legs, l.leg)
	}
	err := gateproc.TearDown(processes, sockets, legs)
	for _, f := range slices.Concat(processes, sockets) {
		_ = f.Close() // this frees the requests in a socket
	}
	for _, leg := range legs {
		// Writes that the daemon had suspended in md have reached no leg, and would keep it from exiting.
		go func() { _ = md.ArrayOf(leg.VolumeID).Drain() }() // the array may not run
	}
	return err
}
