package outages

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/bars"
)

// roomHostBlocks is the first block of the hosts' writers, above the blocks of the lab's writers and probes.
const roomHostBlocks = 160 << 20 / blockSize

// startHosts starts a QEMU guest on each volume, and a Linux host that writes to all volumes through multipath.
func (r *room) startHosts() {
	r.restartGuests()
	r.hosts = newHosts(r.ctx, r.t, r.lab, roomHostBlocks)
	for i := range roomVolumes {
		n := r.Nodes[i%len(r.Nodes)]
		guest := &guestDisk{room: r, node: n, url: n.URL(roomTarget(i)), log: r.hosts.retryLog(n)}
		r.hosts.start(fmt.Sprintf("QEMU's writes to %s through %s", roomVolume(i), n.Name), guest, time.Second)
	}
	host := r.hosts.bootMultipathHost(r.Front)
	var all stripedDisk
	for i := range roomVolumes {
		all = append(all, r.hosts.openMultipath(host, roomTarget(i), r.Nodes))
	}
	r.hosts.startWriter(&hostWriter{name: "Linux multipath", disk: all, blocks: roomVolumes, pace: time.Second / 2})
}

// restartGuests ends the QEMU processes, as a power cut does. Each guest starts again as soon as it can open its disk.
func (r *room) restartGuests() {
	ctx, cancel := context.WithCancel(r.ctx)
	r.t.Cleanup(cancel)
	r.guestPower.Store(&ctx)
	if r.stopGuests != nil {
		r.stopGuests()
	}
	r.stopGuests = cancel
}

// stripedDisk puts consecutive blocks on different disks.
type stripedDisk []hostDisk

func (d stripedDisk) write(block int64, p byte) error { return d[block%int64(len(d))].write(block, p) }
func (d stripedDisk) check(block int64, p byte) error { return d[block%int64(len(d))].check(block, p) }

// guestDisk is the disk of a QEMU guest, which has one session with one node. If that node is stopped,
// the guest may get an error, which stops it until the same request succeeds, as with werror=stop. That is allowed only
// while room.nodesFail is set. Wrong data never is.
type guestDisk struct {
	room *room
	node *lab.ClusterNode
	url  string
	log  io.Writer
	qemu *qemuDisk // nil while the guest does not run
}

func (d *guestDisk) write(block int64, p byte) error {
	return d.do(func() error { return d.qemu.write(block, p) })
}

func (d *guestDisk) check(block int64, p byte) error {
	return d.do(func() error { return d.qemu.check(block, p) })
}

func (d *guestDisk) do(request func() error) error {
	r := d.room
	for {
		var err error
		if d.qemu == nil {
			d.qemu, err = startQEMU(*r.guestPower.Load(), d.url, d.log)
		}
		if err == nil {
			err = request()
		}
		if err == nil || errors.Is(err, errWrongData) || !r.nodesFail.Load() || r.ctx.Err() != nil {
			return err
		}
		if errors.Is(err, errQEMUEnded) {
			d.qemu = nil
		} else {
			r.guestErrors.Add(1)
		}
		time.Sleep(500 * time.Millisecond)
	}
}

// expectHostsContinue checks that all hosts write soon after back. Guests of an absent node are left out.
func (r *room) expectHostsContinue(back time.Time, absent []*lab.ClusterNode) {
	r.t.Helper()
	var writers []*hostWriter
	for _, w := range r.hosts.writers {
		if guest, ok := w.disk.(*guestDisk); !ok || len(absent) == 0 || guest.node != absent[0] {
			writers = append(writers, w)
		}
	}
	resumed, slowest := r.hosts.awaitResumed(back, writers)
	took := resumed.Sub(back)
	r.t.Logf("all hosts write after %v (last: %s); errors that guests have had: %d",
		took.Round(100*time.Millisecond), slowest, r.guestErrors.Swap(0))
	bars.Promise(r.t, "the hosts' I/O resumes", took, resumeLimit)
}

// verifyHosts reads the hosts' last writes through a node other than that of each guest.
func (r *room) verifyHosts() {
	r.hosts.stop()
	var all stripedDisk
	for i := range roomVolumes {
		d := r.hosts.openQEMU(r.Nodes[(i+1)%len(r.Nodes)], roomTarget(i))
		labtest.Check(r.t, r.hosts.writers[i].verify(d))
		all = append(all, d)
	}
	labtest.Check(r.t, r.hosts.writers[roomVolumes].verify(all))
}
