package san

import (
	"context"
	"flag"
	"fmt"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/datapath/device"
)

var outage = flag.Duration("outage", 5*time.Minute, "how long one side of the SAN is away")

// TestPaths runs n1 on multipath maps and n2 on bare disks. Each writer uses a single node.
func TestPaths(t *testing.T) {
	s := newSite(t)
	one, two := s.newLUN(nextID()), s.newLUN(nextID())
	a, b, bare := s.newPath(one), s.newPath(one), s.newPath(one)
	m, queueing := s.newMultipath("0", a, b), s.newMultipath("1 queue_if_no_path", s.newPath(two))
	s.newPath(two)
	n1 := s.createCluster("/dev/dm-*")
	s.serve("one", m.dev, "xfs")
	s.serve("two", queueing.dev, "ext4")
	n2 := s.join("/dev/sd*")
	s.startWriter(n1, "one")
	s.startWriter(n2, "one")
	s.startWriter(n1, "two")
	whole := func() {
		s.awaitKey(1, a.dev, b.dev)
		s.awaitKey(2, bare.dev)
		s.awaitState(n1, "one", api.Direct, "")
		s.awaitState(n2, "one", api.Direct, "")
	}
	s.step("both nodes register", whole)
	s.queueForEver(queueing)

	s.move("one", n1)
	s.step("all paths of the coordinator's map are deleted", func() {
		a.delete()
		b.delete()
		s.awaitState(n1, "one", api.Redirected, "NoDiskConnectivity")
	})
	s.step("they are found again", func() { a.scan(); b.scan(); m.reload(a, b); whole() })

	s.move("one", n2)
	s.step("the coordinator's bare disk goes off line", func() {
		bare.setState("offline")
		s.awaitState(n2, "one", api.Redirected, "NoDiskConnectivity")
	})
	s.step("it runs again", func() { bare.setState("running"); whole(); s.move("one", n2) })
	s.step("the coordinator's bare disk is deleted", func() {
		bare.delete()
		s.awaitState(n2, "one", api.Redirected, "was removed")
	})
	s.step("it comes back under another name, without a key", func() { bare = s.newPath(one); whole() })
	s.step("the node coordinates by it", func() { s.move("one", n2) })

	s.move("one", n1)
	s.step(fmt.Sprint("one side is away for ", *outage), func() {
		a.setState("offline")
		s.awaitPaths(n2, n1, api.DiskPaths{Working: 1, Total: 2}, "san-paths")
		time.Sleep(*outage / 2)
		a.delete() // as after Fibre Channel's dev_loss_tmo
		m.reload(b)
		time.Sleep(*outage / 2)
	})
	s.awaitPaths(n2, n1, api.DiskPaths{Working: 1, Total: 2}, "san-paths")
	s.awaitPaths(n1, n2, api.DiskPaths{Working: 1, Total: 1}, "")
	s.step("it comes back without a key", func() { a = s.newPath(one); m.reload(a, b); whole() })
	s.awaitPaths(n2, n1, api.DiskPaths{Working: 2, Total: 2}, "")

	s.step("the array forgets all keys and the reservation", func() {
		s.must(s.withReservations(bare.dev, func(r *device.Reservations, keys []device.ReservationKey) error {
			return clearReservations(s.ctx, r, keys)
		}))
		whole()
	})
	s.step("a path leaves its key behind", func() { s.move("one", n1); m.reload(b); a.delete() })
	s.eject("one", s.newPath(one).dev)
}

// clearReservations sends CLEAR with whichever of the keys the path has registered.
func clearReservations(ctx context.Context, r *device.Reservations, keys []device.ReservationKey) (err error) {
	for _, k := range keys {
		if err = r.Clear(ctx, k); err == nil {
			break
		}
	}
	return err
}

// queueForEver removes the only path of a queueing map on the coordinator of both volumes.
func (s *sanSite) queueForEver(m *multipathMap) {
	n1, p := s.nodes[0], m.paths[0]
	s.move("one", n1)
	s.move("two", n1)
	before := s.volume(n1, "one")
	s.step("a map that queues for ever loses its path", func() {
		p.setState("offline")
		s.awaitState(n1, "two", api.Redirected, "NoDiskConnectivity")
	})
	if now := s.volume(n1, "one"); now.Epoch != before.Epoch || now.Coordinator != n1.name {
		s.t.Errorf("the node's other volume was %+v, and is %+v", before, now)
	}
	s.step("the path is back", func() {
		p.setState("running")
		m.reload(p)
		s.awaitState(n1, "two", api.Direct, "")
	})
}

// TestOneNode makes a single node lose the path of a queueing map, and then a bare disk.
func TestOneNode(t *testing.T) {
	s := newSite(t)
	bare, p := s.newPath(s.newLUN(nextID())), s.newPath(s.newLUN(nextID()))
	m := s.newMultipath("1 queue_if_no_path", p)
	n := s.start("/dev/[sd][dm]*")
	s.serve("one", bare.dev, "xfs")
	s.serve("two", m.dev, "ext4")
	two := s.startWriter(n, "two")
	s.finish()
	one := s.startWriter(n, "one")
	s.step("the map loses its path, and stops queueing", func() {
		p.setState("offline")
		s.await("it queues no more", func() error {
			if table := s.sh("dmsetup table " + m.name); strings.Contains(table, "queue_if_no_path") {
				return fmt.Errorf("its table is %s", table)
			}
			return nil
		})
	})
	s.step("the path is back", func() {
		p.setState("running")
		m.reload(p)
		s.awaitState(n, "two", api.Direct, "")
		two.verify()
	})
	s.finish()
	s.step("the disk is deleted, and found again", func() {
		bare.delete()
		s.awaitState(n, "one", api.Paused, "was removed")
		bare.scan()
		s.awaitState(n, "one", api.Direct, "")
		one.verify()
		s.startWriter(n, "one")
	})
	s.finish()
}
