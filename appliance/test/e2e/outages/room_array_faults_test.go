package outages

import (
	"context"
	"errors"
	"maps"
	"strconv"
	"syscall"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// pathTimeout is how long open-iscsi's pings and multipathd's fast_io_fail_tmo take to fail a silent path.
const pathTimeout = 15 * time.Second

func (r *room) epochs() map[string]uint64 {
	volumes, err := r.Nodes[0].API.Volumes(r.ctx)
	labtest.Check(r.t, err)
	byName := map[string]uint64{}
	for i := range volumes {
		byName[volumes[i].Name] = volumes[i].Epoch
	}
	return byName
}

// unnoticed checks that a fault ends no session and no mount. Afterwards all paths work again.
func (r *room) unnoticed(fault func()) {
	r.t.Helper()
	incarnations, epochs := r.incarnations(), r.epochs()
	fault()
	r.awaitWorkingPaths()
	r.expectSameSessions(incarnations)
	if now := r.epochs(); !maps.Equal(epochs, now) {
		r.t.Errorf("a volume was unmounted: epochs %v, then %v", epochs, now)
	}
}

func (r *room) expectSameSessions(before map[string]uint64) {
	r.t.Helper()
	if now := r.incarnations(); !maps.Equal(before, now) {
		r.t.Errorf("a node has lost its session: incarnations %v, then %v", before, now)
	}
}

func (r *room) awaitWorkingPaths() { r.awaitPathsWithin(2 * time.Minute) }

func (r *room) awaitPathsWithin(limit time.Duration) {
	const script = `until [ "$(multipathd show paths raw format '%t %T' | grep -cx 'active ready')" = $1 ]; do
	((SECONDS < $2)); sleep 2
done`
	r.onAll(func(n *lab.ClusterNode) error {
		_, err := n.Host.Shell(r.ctx, script, strconv.Itoa(roomVolumes*len(r.array.portals)),
			strconv.Itoa(int(limit.Seconds())))
		return err
	})
}

func arrayPaused(length time.Duration) func(*room) {
	return func(r *room) {
		r.unnoticed(func() {
			r.array.Signal(syscall.SIGSTOP)
			over := time.After(length)
			time.Sleep(length - 2*time.Second)
			expectPauseInStatus(r.ctx, r.t, r.Nodes[len(r.Nodes)-1])
			<-over
			r.array.Signal(syscall.SIGCONT)
			r.expectService(time.Now())
		})
	}
}

// loseEachPath cuts one portal of the array for all nodes, and then the other.
func (r *room) loseEachPath() {
	for _, portal := range r.array.portals {
		r.unnoticed(func() {
			r.onAll(func(n *lab.ClusterNode) error { return n.Host.CutPortal(r.ctx, portal) })
			time.Sleep(pathTimeout)
			r.expectService(time.Now())
			r.onAll(func(n *lab.ClusterNode) error { return n.Host.RestorePortal(r.ctx, portal) })
		})
	}
}

// loseAllPathsAlone cuts both paths of a coordinator, whose maps must not go on queueing.
func (r *room) loseAllPathsAlone() {
	n, incarnations := r.coordinator(0), r.incarnations()
	onPortals := func(do func(context.Context, string) error) {
		labtest.Check(r.t, errors.Join(do(r.ctx, r.array.portals[0]), do(r.ctx, r.array.portals[1])))
	}
	onPortals(n.Host.CutPortal)
	time.Sleep(pathTimeout)
	r.expectService(time.Now())
	onPortals(n.Host.RestorePortal)
	r.awaitWorkingPaths()
	for i := range roomVolumes {
		labtest.Check(r.t, lab.Poll(resumeLimit, func() error {
			state, reason, err := n.StateOf(r.ctx, roomVolume(i))
			if err == nil && state != api.Direct {
				err = errors.New(roomVolume(i) + " is " + string(state) + ": " + reason)
			}
			return err
		}))
	}
	r.expectSameSessions(incarnations)
}

// startBeforeTheArray starts the nodes without their disks, which then appear under other names.
func (r *room) startBeforeTheArray() {
	shell := func(script string) {
		r.onAll(func(n *lab.ClusterNode) error { _, err := n.Host.Shell(r.ctx, script); return err })
	}
	formerName := r.arrayDisk(r.Nodes[0], 0)
	r.stopServices()
	labtest.Check(r.t, r.Stop())
	r.restartGuests()
	shell(`until multipath -F; do ((SECONDS < 120)); sleep 0.5; done
iscsiadm -m node --logout
for i in $(seq ` + strconv.Itoa(roomVolumes) + `); do dmsetup create other$i --table '0 8 error'; done`)
	r.onAll(func(n *lab.ClusterNode) error { return n.Start(r.ctx) })
	for _, n := range r.Nodes {
		r.startService(n)
	}
	incarnations := r.incarnations()
	// At its usual priority in the lab, udevd needs minutes for the new paths while lunard uses the only processor.
	shell("renice --priority 10 -g $(pgrep -ox systemd-udevd); iscsiadm -m node --login")
	r.awaitPathsWithin(5 * time.Minute) // for udevd and multipathd; the limit for lunard begins afterwards
	r.expectService(time.Now())
	if name := r.arrayDisk(r.Nodes[0], 0); name == formerName {
		r.t.Errorf("the disk has returned under its former name %s", name)
	}
	r.expectSameSessions(incarnations)
}
