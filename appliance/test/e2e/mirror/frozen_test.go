package mirror

import (
	"errors"
	"time"

	"lunar/appliance/test/lab"
)

// delayHelper makes a node stay frozen for 3 s longer after the loss of its peer, until restore is called.
func (s *testCluster) delayHelper(n *lab.ClusterNode) (restore func()) {
	const (
		parameter = "/sys/module/drbd/parameters/usermode_helper"
		delay     = `helper=$(<"$1")
printf '#!/bin/sh\n[ "$1" != fence-peer ] || sleep 3\nexec %s "$@"\n' "$helper" >"$helper.slow"
chmod +x "$helper.slow"
printf %s "$helper.slow" >"$1"`
	)
	_, err := n.Host.Shell(s.ctx, delay, parameter)
	s.check(err)
	return func() {
		_, err := n.Host.Shell(s.ctx, `helper=$(<"$1"); printf %s "${helper%.slow}" >"$1"`, parameter)
		s.check(err)
	}
}

// returnBeforeTheThaw lets a secondary without a disk reconnect while the primary still waits for DRBD's helper. A
// handshake would then crash the primary's kernel or hang its writes.
func (s *testCluster) returnBeforeTheThaw() {
	const handshake = `pdsk\( DUnknown -> (Consistent|UpToDate|Diskless|Inconsistent)`
	primary, secondary := s.roles()
	handshakes, freezes := s.kernelCount(primary, handshake), s.kernelCount(primary, freezing)
	restore := s.delayHelper(primary)
	s.diskOf(primary).Slow(20 * time.Millisecond) // so that writes are in flight
	s.diskOf(secondary).Fail(true)
	s.awaitStruckOut(primary, secondary)
	s.diskOf(secondary).Fail(false)
	s.await("the resync", func() error { return s.CheckCurrent(s.ctx) })
	s.diskOf(primary).Slow(0)
	restore()
	if s.kernelCount(primary, freezing) == freezes {
		s.t.Error("the primary was never frozen")
	}
	if s.kernelCount(primary, handshake) != handshakes {
		s.t.Error("a handshake has reached the frozen primary")
	}
}

// failDiskWhileFrozen leaves a primary that can neither be thawed nor unmount. Its guard has to end the freeze.
func (s *testCluster) failDiskWhileFrozen() {
	primary, secondary := s.roles()
	s.harmed[primary] = true
	freezes := s.kernelCount(primary, freezing)
	restore := s.delayHelper(primary)
	s.check(secondary.CutMirrorLink(s.ctx))
	s.await("the freeze", func() error {
		if s.kernelCount(primary, freezing) == freezes {
			return errors.New("the primary is not frozen")
		}
		return nil
	})
	frozen := time.Now()
	_, err := primary.Run(s.ctx, "drbdsetup", "detach", "0", "--force") // a frozen disk gets no I/O that could fail
	s.check(err)
	restore()
	s.await("the guard", func() error {
		if !hasExited(primary) {
			return errors.New("lunard is still running")
		}
		return nil
	})
	s.logf("lunard on %s has ended %v after the freeze", primary.Name, since(frozen))
	s.check(secondary.RestoreMirrorLink(s.ctx))
}
