package size

import (
	"fmt"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
	"lunar/iscsi/scsi"
)

// host is an initiator with one path to one image. It waits out any stall, so that a test can report its length.
type host struct{ session *load.Session }

// connect logs in to an exported image through a node, until the current subtest ends.
func (s *site) connect(n *lab.ClusterNode, im *image) *host {
	s.t.Helper()
	s.sessions++
	session, err := load.Login(s.ctx, n.Portal(), im.target(), "iqn.2026-01.lunar.test:host", s.sessions, waitLimit)
	s.check(err)
	s.t.Cleanup(session.Close)
	return &host{session}
}

// do repeats a command after the answers that an initiator repeats it after.
func (h *host) do(cdb, out []byte, want int) error {
	const unitAttention, retryPause = 6, 10 * time.Millisecond
	for began := time.Now(); ; time.Sleep(retryPause) {
		a, err := h.session.Do(cdb, out, want)
		if err != nil || a.Status == scsi.Good {
			return err
		}
		transient := a.Status == scsi.Busy || a.Status == scsi.TaskSetFull || a.Key() == unitAttention || load.Unavailable(&a)
		if !transient || time.Since(began) > waitLimit {
			return fmt.Errorf("command %02x: %w", cdb[0], a.Err())
		}
	}
}

func (h *host) read(offset int64) error { return h.do(load.Read(offset, load.Block), nil, load.Block) }

func (h *host) write(offset int64) error {
	return h.do(load.Write(offset, load.Block, false), labtest.RandomBytes(load.Block), 0)
}

// awaitExtentMap returns once the coordinator has read the extent map of an aged image. Only the coordinator executes
// COMPARE AND WRITE, so no node can answer from a layout that it holds. The command replaces zeroes by zeroes.
func (h *host) awaitExtentMap() error {
	return h.do(load.CompareAndWrite(0, 1), make([]byte, 2*load.Sector), 0)
}

// repeatUntilExtentMap calls do repeatedly while the coordinator reads the extent map, and at least once. It returns how
// long the host has waited for the map.
func (s *site) repeatUntilExtentMap(h *host, do func()) (waited time.Duration) {
	s.t.Helper()
	const pause = 200 * time.Millisecond
	began, done := time.Now(), make(chan error, 1)
	go func() {
		err := h.awaitExtentMap()
		waited = time.Since(began)
		done <- err
	}()
	for {
		do()
		select {
		case err := <-done:
			s.check(err)
			return waited
		case <-time.After(pause):
		}
	}
}
