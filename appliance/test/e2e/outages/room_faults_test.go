package outages

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/bars"
)

// roomStep is one fault and its checks. LUNAR_FAULTS selects steps by name.
// A guest may get an error only in a step that stops its node.
type roomStep struct {
	name string
	run  func(*room)
}

var roomOutages = []roomStep{
	{"array-pause-15s", arrayPaused(15 * time.Second)},
	{"array-pause-30s", arrayPaused(30 * time.Second)},
	{"array-pause-100s", arrayPaused(100 * time.Second)},
	{"array-path", (*room).loseEachPath},
	{"array-alone", (*room).loseAllPathsAlone},
	{"networks-1s", networksDown(time.Second)},
	{"networks-4s", networksDown(4 * time.Second)},
	{"networks-12s", networksDown(12 * time.Second)},
	{"networks-60s", networksDown(time.Minute)},
	{"state-disks", (*room).stallStateDisks},
	{"power-cut", (*room).cutPower},
}

func TestRoomWithReservations(t *testing.T) {
	runRoom(t, "reservations", append(slices.Clip(roomOutages), roomStep{"renamed", (*room).startBeforeTheArray}))
}

func TestRoomWithLeases(t *testing.T) {
	runRoom(t, "lease", append(slices.Clip(roomOutages), roomStep{"clocks", (*room).bootWithWrongClocks}))
}

func TestRoomWithAgent(t *testing.T) {
	runRoom(t, "agent", append(slices.Clip(roomOutages),
		roomStep{"crash", (*room).crashDaemon}, roomStep{"stops", (*room).stopEachNode},
		roomStep{"offline", (*room).moveBesideOfflineNode},
		roomStep{"no-return", (*room).loseNodeInPowerCut}, roomStep{"shutdown", (*room).shutDown}))
}

func runRoom(t *testing.T, method string, steps []roomStep) {
	r := newRoom(t, method)
	for _, step := range steps {
		if labtest.FaultSelected(step.name) {
			t.Logf("%s: %s", time.Now().Format("15:04:05.000"), step.name)
			kind, _, _ := strings.Cut(step.name, "-")
			r.nodesFail.Store(!slices.Contains([]string{"array", "networks", "state"}, kind))
			step.run(r)
		}
	}
	r.finish()
}

func networksDown(length time.Duration) func(*room) {
	return func(r *room) {
		r.onAll(func(n *lab.ClusterNode) error { return n.Isolate(r.ctx) })
		time.Sleep(length)
		r.onAll(func(n *lab.ClusterNode) error { return n.Reconnect(r.ctx) })
		r.expectLastingService(time.Now())
	}
}

// expectLastingService checks twice, since sessions may outlast a short outage by a moment and end after it.
func (r *room) expectLastingService(back time.Time) {
	r.t.Helper()
	r.expectService(back)
	time.Sleep(3 * time.Second)
	r.expectService(time.Now())
}

func (r *room) stallStateDisks() {
	r.onAll(func(n *lab.ClusterNode) error { n.StallState(10 * time.Second); return nil })
	r.expectLastingService(time.Now())
}

func (r *room) powerOffAll() {
	r.stopServices()
	r.onAll(func(n *lab.ClusterNode) error { return n.PowerOff(r.ctx) })
	r.restartGuests()
}

func (r *room) boot(n *lab.ClusterNode) {
	labtest.Check(r.t, n.Host.PowerOn(r.ctx))
	if r.array.running() {
		r.awaitPaths(n) // lunard.service starts after open-iscsi and multipathd
	}
	r.startService(n)
}

// cutPower brings the nodes and the array back in a seeded order. The last part comes 90 s after the first.
func (r *room) cutPower() {
	const spread = 90 * time.Second
	var parts []func()
	for _, n := range r.Nodes {
		parts = append(parts, func() { r.boot(n) })
	}
	r.powerOffAll()
	r.array.Kill()
	parts = append(parts, r.restartArray)
	began, delays := time.Now(), []time.Duration{0, spread}
	for len(delays) < len(parts) {
		delays = append(delays, time.Duration(r.random.Int64N(int64(spread))))
	}
	slices.Sort(delays)
	order := r.random.Perm(len(parts))
	r.t.Logf("the parts %v return after %v", order, delays)
	for i, part := range order {
		time.Sleep(time.Until(began.Add(delays[i])))
		parts[part]()
	}
	r.expectLastingService(time.Now())
}

func (r *room) bootWithWrongClocks() {
	const year = 365 * 24 * time.Hour
	r.powerOffAll()
	for i, ahead := range []time.Duration{5 * year, -20 * year, 0} {
		r.lab.ClockAhead = ahead
		r.boot(r.Nodes[i])
	}
	r.expectLastingService(time.Now())
}

// crashDaemon kills only lunard. Its machine is healthy, and may run guests.
func (r *room) crashDaemon() {
	n := r.coordinator(0)
	r.services[n]()
	n.Kill()
	r.expectService(time.Now(), n)
	r.startService(n)
	r.expectService(time.Now())
}

// stopEachNode stops one daemon after the other in order, for longer than any grace of a node that answers.
func (r *room) stopEachNode() {
	for _, n := range r.Nodes {
		r.services[n]()
		labtest.Check(r.t, n.Lunard.Stop())
		time.Sleep(8 * time.Second)
		r.expectService(time.Now(), n)
		r.startService(n)
		r.expectService(time.Now())
	}
}

func (r *room) coordinator(volume int) *lab.ClusterNode {
	n, err := r.CoordinatorOf(r.ctx, roomVolume(volume))
	labtest.Check(r.t, err)
	return n
}

func (r *room) incarnations() map[string]uint64 {
	nodes, err := r.Nodes[0].API.Nodes(r.ctx)
	labtest.Check(r.t, err)
	byName := map[string]uint64{}
	for i := range nodes {
		byName[nodes[i].Name] = nodes[i].Incarnation
	}
	return byName
}

// moveBesideOfflineNode begins a term while a healthy node lacks the volume, as when that node does not see the array.
func (r *room) moveBesideOfflineNode() {
	others, before := r.Others(r.coordinator(0)), r.incarnations()
	offline, next := others[0], others[1]
	labtest.Check(r.t, offline.Script(r.ctx, "volume offline --force "+roomVolume(0)))
	began := time.Now()
	labtest.Check(r.t, next.Script(r.ctx, "volume move "+roomVolume(0)+" --to "+next.Name))
	r.expectService(began, offline)
	r.expectSameSessions(before)
	labtest.Check(r.t, offline.Script(r.ctx, "volume online "+roomVolume(0)))
	r.expectService(time.Now())
}

// loseNodeInPowerCut follows the advice of the status, and then boots the node while a volume moves.
func (r *room) loseNodeInPowerCut() {
	lost := r.coordinator(0)
	others := r.Others(lost)
	r.powerOffAll()
	r.boot(others[0])
	r.boot(others[1])
	booted := time.Now()
	labtest.Check(r.t, lab.Poll(2*time.Minute, func() error {
		time.Sleep(time.Second)
		status, err := others[0].API.Status(r.ctx)
		awaited := func(p api.Problem) bool { return p.Key == "node/"+lost.Name+"/awaited" }
		if err == nil && !slices.ContainsFunc(status.Problems, awaited) {
			err = fmt.Errorf("no problem names the wait: %+v", status.Problems)
		}
		return err
	}))
	bars.Promise(r.t, "the status after the boot", time.Since(booted), 2*resumeLimit)
	if off := r.PowerOffs(); len(off) > 0 {
		r.t.Fatalf("the fence agent was called for %v during the boot grace", off)
	}
	began := time.Now()
	labtest.Check(r.t, others[0].Script(r.ctx, "node fence "+lost.Name))
	r.t.Log("the fencing took", time.Since(began))
	time.Sleep(2 * time.Second) // the coordinators' own calls run beside the ordered ones
	if off := slices.Compact(r.PowerOffs()); !slices.Equal(off, []string{lost.Name}) {
		r.t.Fatalf("the fence agent was called for %v", off)
	}
	r.expectService(began, lost)
	labtest.Check(r.t, lost.Host.PowerOn(r.ctx))
	next := others[0]
	if next == r.coordinator(0) {
		next = others[1]
	}
	labtest.Check(r.t, next.Script(r.ctx, "volume move "+roomVolume(0)+" --to "+next.Name))
	r.expectService(time.Now(), lost)
	r.awaitPaths(lost)
	r.startService(lost)
	r.expectService(time.Now())
}

// shutDown stops the cluster as a UPS script would. Two nodes then serve without the third, since it left in order.
func (r *room) shutDown() {
	r.stopServices()
	first := r.Nodes[0]
	command := []string{filepath.Join(first.Bin, "lunarctl"), "cluster", "shutdown"}
	if _, err := first.Run(r.ctx, command...); err == nil || !strings.Contains(err.Error(), "--force") {
		r.t.Fatalf("a shutdown beneath hosts that are logged in: %v", err)
	}
	began := time.Now()
	out, err := first.Run(r.ctx, append(command, "--force")...)
	labtest.Check(r.t, err)
	r.t.Log("the shutdown took", time.Since(began))
	if want := "stopped cleanly: n2, n3; n1 has stopped\n"; out != want {
		r.t.Errorf("the shutdown printed %q, not %q", out, want)
	}
	r.powerOffAll()
	r.boot(r.Nodes[1])
	r.boot(r.Nodes[2])
	r.expectService(time.Now(), first)
	r.boot(first)
	r.expectService(time.Now())
}
