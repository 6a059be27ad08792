package replication

import (
	"encoding/binary"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/service/replica/roles"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
	"lunar/iscsi/scsi"
)

// The tests of this file show what a host finds that reaches both sites.

const keyUnitAttention = 6

// hostPath is a session of the host with one node.
type hostPath struct {
	*load.Session
	site *site
}

// login logs the host in at each node that runs.
func (s *site) login(d *disk) []hostPath {
	s.t.Helper()
	return s.loginAs("host", d, s.Nodes...)
}

func (s *site) loginAs(host string, d *disk, nodes ...*lab.ClusterNode) (paths []hostPath) {
	s.t.Helper()
	for _, n := range nodes {
		if hasExited(n) {
			continue
		}
		var session *load.Session
		s.await(func() (err error) { // the node may not have the target yet
			session, err = load.Login(s.ctx, n.Portal(), d.target, lab.InitiatorPrefix+host, 1, time.Minute)
			return err
		})
		s.t.Cleanup(session.Close)
		paths = append(paths, hostPath{session, s})
	}
	return paths
}

// do sends a command, again after each unit attention.
func (p hostPath) do(cdb, out []byte, want int) load.CommandResult {
	p.site.t.Helper()
	for range 16 {
		result, err := p.Do(cdb, out, want)
		if p.site.check(err); result.Key() != keyUnitAttention {
			return result
		}
	}
	p.site.t.Fatal("the unit attentions do not end")
	return load.CommandResult{}
}

// group returns the ID and the state of the path's target port group, found as Linux finds them.
func (p hostPath) group() (id uint16, state scsi.AccessState) {
	p.site.t.Helper()
	const designatorOfGroup = 5
	for rest := p.do(load.Inquiry(0x83), nil, 255).Data[4:]; len(rest) >= 8; {
		if rest[1]&0x0f == designatorOfGroup {
			id = binary.BigEndian.Uint16(rest[6:])
		}
		rest = rest[min(len(rest), 4+int(rest[3])):]
	}
	for rest := p.do(load.ReportGroups(), nil, 256).Data[4:]; len(rest) >= 8; rest = rest[8+4*int(rest[7]):] {
		if binary.BigEndian.Uint16(rest[2:]) == id {
			return id, scsi.AccessState(rest[0] & 0x0f)
		}
	}
	p.site.t.Fatalf("%s does not report group %d", p.site.name, id)
	return 0, 0
}

// expectPaths fails unless each path is in one of the states, and accepts a write only if that is an active one.
// The write changes nothing: the tests leave the disk's last sectors zero.
func expectPaths(paths []hostPath, states ...scsi.AccessState) {
	for _, p := range paths {
		p.site.t.Helper()
		id, state := p.group()
		result := p.do(load.Write(guardedSize-4096, 4096, false), make([]byte, 4096), 0)
		if !slices.Contains(states, state) || (state == scsi.Unavailable) != load.Unavailable(&result) ||
			state != scsi.Unavailable && result.Err() != nil {
			p.site.t.Fatalf("%s: group %d has the state %d, not %v; a write gets %v",
				p.site.name, id, state, states, result.Err())
		}
	}
}

// awaitPaths waits until a path has the state.
func awaitPaths(paths []hostPath, want scsi.AccessState) {
	paths[0].site.t.Helper()
	paths[0].site.await(func() error {
		if !slices.ContainsFunc(paths, func(p hostPath) bool { _, state := p.group(); return state == want }) {
			return fmt.Errorf("no path has the state %d", want)
		}
		return nil
	})
}

// awaitCutOff waits until each path is unavailable.
func awaitCutOff(paths []hostPath) {
	paths[0].site.t.Helper()
	for i := range paths {
		awaitPaths(paths[i:i+1], scsi.Unavailable)
	}
	expectPaths(paths, scsi.Unavailable)
}

const guardedSize = 8 * mib

var active = []scsi.AccessState{scsi.ActiveOptimized, scsi.ActiveNonOptimized}

// guardedDisk replicates a disk as "vm".
func (s *site) guardedDisk(to *site) *disk {
	s.t.Helper()
	d := s.createDisk("vm/disk.img", guardedSize)
	s.write(d, mib, 0)
	s.replicate("vm", to)
	return d
}

func (s *site) kill() {
	for _, n := range s.Nodes {
		n.Kill()
	}
}

// awaitKind waits until the status has a problem of that kind and with that text.
func (s *site) awaitKind(kind, text string) {
	s.t.Helper()
	s.await(func() error {
		status, err := s.node().API.Status(s.ctx)
		matches := func(p api.Problem) bool { return p.Kind == kind && strings.Contains(p.Text, text) }
		if err == nil && !slices.ContainsFunc(status.Problems, matches) {
			err = fmt.Errorf("the problems are %+v", status.Problems)
		}
		return err
	})
}

var oneNode = lab.ClusterConfig{Nodes: 1}

// TestOldSiteKeepsUnbrokenSessions fails over beside a primary that runs. One of its two hosts moves to the new site.
func TestOldSiteKeepsUnbrokenSessions(t *testing.T) {
	skipUnlessLong(t)
	near, far := newSite(t, "near"), newSite(t, "far").start(oneNode)
	mount := near.lab.Path("ClusterStorage")
	link := near.start(lab.ClusterConfig{Extra: fmt.Sprintf("\n[namespace]\nmount = %q\n", mount)}).pair(far)
	d := near.guardedDisk(far)
	unbroken, staying := near.login(d), near.loginAs("other", d, near.Nodes...)
	expectPaths(unbroken, active...)

	far.ctl("replica failover vm --unplanned --keep-identity --yes")
	expectPaths(unbroken, scsi.ActiveNonOptimized)
	expectPaths(near.loginAs("late", d, near.Nodes...), scsi.Unavailable)
	moved := far.login(d)
	expectPaths(moved, scsi.ActiveOptimized)
	awaitCutOff(unbroken)
	moved[0].Close()
	far.refuses("portals", "replica delete vm")
	near.awaitKind("replica-stale", "unavailable")
	for _, n := range near.Nodes {
		file := filepath.Join(fmt.Sprintf("/proc/%d/root", n.PID()), mount, volume, d.path)
		_, err := lab.Run(near.ctx, "dd", "if="+file, "of=/dev/null", "count=1")
		near.check(err)
		_, err = lab.Run(near.ctx, "dd", "if=/dev/zero", "of="+file, "count=1", "conv=notrunc")
		if err == nil || !strings.Contains(err.Error(), "Read-only") {
			t.Errorf("a write to %s on %s: %v", file, n.Name, err)
		}
	}

	expectPaths(staying, scsi.ActiveNonOptimized)
	expectPaths(unbroken, scsi.Unavailable)

	// It remembers, also without the other site.
	near.check(link.Cut(near.ctx))
	near.kill()
	near.restart()
	paths := near.login(d)
	expectPaths(paths, scsi.Unavailable)

	near.check(link.Restore(near.ctx))
	near.refuses("standby", "replica failover vm --unplanned --new-identity --yes")
	atFar := far.login(d)
	near.ctl("replica failover vm --unplanned --keep-identity --yes")
	awaitCutOff(atFar)
	awaitPaths(paths, scsi.ActiveOptimized)
	near.serves(d)
}

var mountLine = regexp.MustCompile(`time=(\S+) level=INFO msg="the volumes are shown as files"`)

// TestPrimaryStarts restarts a primary while its standby is down, under both policies, and after a takeover.
func TestPrimaryStarts(t *testing.T) {
	skipUnlessLong(t)
	near, far := newSite(t, "near"), newSite(t, "far").start(oneNode)
	namespace := fmt.Sprintf("\n[namespace]\nmount = %q\n", near.lab.Path("ClusterStorage"))
	near.start(lab.ClusterConfig{Nodes: 1, Extra: namespace}).pair(far)
	d := near.guardedDisk(far)
	restart := func() []hostPath {
		near.kill()
		near.restart()
		return near.login(d)
	}
	far.kill()
	began := time.Now()
	expectPaths(restart(), scsi.ActiveNonOptimized)
	mounts := mountLine.FindAllStringSubmatch(near.Nodes[0].Log(), -1)
	mounted, err := time.Parse(time.RFC3339, mounts[len(mounts)-1][1])
	if near.check(err); mounted.Sub(began) < roles.AskLimit {
		t.Errorf("the files appear after %v, while they are still read-only", mounted.Sub(began))
	}
	near.awaitKind("replica-failing", "without confirmation from site far")

	near.ctl("replica set vm --strict")
	expectPaths(near.login(d), scsi.ActiveNonOptimized)
	paths := restart()
	near.awaitKind("replica-waiting", "until site far confirms")
	expectPaths(paths, scsi.Unavailable)
	near.ctl("replica confirm vm --yes")
	expectPaths(paths, scsi.ActiveNonOptimized)

	paths = restart()
	expectPaths(paths, scsi.Unavailable)
	far.restart()
	awaitPaths(paths, scsi.ActiveOptimized)
	far.refuses("only a primary", "replica confirm vm --yes")

	// A host that retries its login all the time finds no moment in which the old primary serves.
	near.ctl("replica set vm --strict=false")
	before, _ := near.lun(d.target, 0)
	near.kill()
	far.refuses("--unplanned", "replica failover vm --new-identity --yes")
	far.ctl("replica failover vm --unplanned --new-identity --yes")
	if after := far.compare(d, d.target, 0); after.NAA == before.NAA || after.Serial == before.Serial {
		t.Errorf("the disk was %+v, and is %+v", before, after)
	}
	started := make(chan error, 1)
	go func() { started <- near.Nodes[0].Start(near.ctx) }()
	var first *load.Session
	near.await(func() (err error) {
		first, err = load.Login(near.ctx, near.Nodes[0].Portal(), d.target, lab.InitiatorPrefix+"host", 1, time.Minute)
		return err
	})
	defer first.Close()
	expectPaths([]hostPath{{first, near}}, scsi.Unavailable)
	near.check(<-started)
}

// TestPartition cuts the link between the sites, while the host reaches both.
func TestPartition(t *testing.T) {
	skipUnlessLong(t)
	near, far, link := pairedSites(t, lab.ClusterConfig{}, lab.ClusterConfig{})
	d := near.guardedDisk(far)
	near.ctl("replica set vm --strict")
	old, staying := near.login(d), near.loginAs("other", d, near.Nodes...)
	var moving []hostPath // each of these hosts will log in at only one node of the new primary
	for _, n := range far.Nodes {
		moving = append(moving, near.loginAs(n.Name, d, near.Nodes...)...)
	}
	awaitPaths(old, scsi.ActiveOptimized)

	near.check(link.Cut(near.ctx))
	far.ctl("replica failover vm --unplanned --keep-identity --yes")
	expectPaths(old, scsi.ActiveNonOptimized)
	for _, n := range far.Nodes {
		far.check(n.AwaitLUN(far.ctx, d.target))
		far.loginAs(n.Name, d, n)
	}
	paths := far.login(d)
	expectPaths(paths, scsi.ActiveOptimized) // also that of the node which redirects its I/O
	far.awaitKind("replica-failing", "remove its portals")
	ids := map[uint16]bool{}
	for _, p := range slices.Concat(old, paths) {
		id, _ := p.group()
		ids[id] = true
	}
	if len(ids) != len(old)+len(paths) {
		t.Errorf("the four paths have the groups %v", ids)
	}

	// A new coordinator is no start, even under the strict policy.
	near.ctl("volume move %s", volume)
	expectPaths(old, scsi.ActiveNonOptimized)

	near.check(link.Restore(near.ctx))
	awaitCutOff(slices.Concat(old, moving))
	expectPaths(staying, scsi.ActiveNonOptimized)
	expectPaths(paths, scsi.ActiveOptimized)
}

// TestCopyOfThePrimary runs a primary on a copy of its LUN, which is also what a migration to another array does.
func TestCopyOfThePrimary(t *testing.T) {
	skipUnlessLong(t)
	near, far, _ := pairedSites(t, lab.ClusterConfig{Nodes: 1, OtherSize: 1 << 30}, oneNode)
	d := near.guardedDisk(far)
	original, n := near.copyOf(d), near.Nodes[0]
	near.awaitNoSession()
	near.check(n.API.OfflineVolume(near.ctx, volume, true))
	_, err := lab.Run(near.ctx, "dd", "if="+n.Path.Path, "of="+n.OtherPath.Path, "bs=1M", "iflag=direct",
		"conv=fsync,sparse")
	near.check(err)
	near.ctl("volume add %s --name %s", n.OtherPath.Path, volume)
	near.ctl("volume online %s", volume)

	near.write(d, mib, 0)
	near.refuses("replica confirm vm", "replica run vm")
	near.awaitKind("replica-displaced", "a different LUN")
	near.awaitNoSession()
	far.refuses("may be a copy", "replica failover vm --yes")
	far.holds("vm", "", original)

	near.ctl("replica confirm vm --yes")
	near.run("vm")
	far.holds("vm", "", d)
}

// hostFunctions begins the host's scripts. path waits until a path has the given states and priority.
const hostFunctions = `await() { until eval "$1"; do ((SECONDS < 120)); sleep 0.5; done; }
path() { await "multipathd show paths raw format '%t %T %p' | grep -x '$1'"; }
`

// joinScript logs in to target $1 at the portal $2, and waits for a path of the priority $3.
const joinScript = hostFunctions + `iscsiadm -m node -T $1 -p $2 --op new
iscsiadm -m node -T $1 -p $2 --login
disk=/dev/disk/by-path/ip-$2-iscsi-$1-lun-0
await "test -b $disk"
if ! test -b /dev/disk/by-id/dm-uuid-mpath-*; then multipath -a $(realpath $disk) || true; multipathd reconfigure; fi
path "active ready $3"
await 'test -b /dev/disk/by-id/dm-uuid-mpath-*'
multipathd show topology`

// writeScript writes without a pause, until the old site's path has been back for a while.
const writeScript = hostFunctions + `head -c 819200 /dev/zero | tr '\0' x >/run/data
until test -e /run/stop; do
	dd if=/run/data of=$(echo /dev/disk/by-id/dm-uuid-mpath-*) bs=4k oflag=direct conv=nocreat,fsync status=none
done &
path 'active ready 10'
sleep 3
touch /run/stop
wait $!
multipathd show topology`

// multipathConfig is that of connect.md.
const multipathConfig = `devices {
	device {
		vendor "LUNAR"
		product ".*"
		detect_prio no
		prio alua
		prio_args exclusive_pref_bit
		path_grouping_policy group_by_prio
		failback immediate
		no_path_retry queue
	}
}`

// TestMultipathHostInPartition has multipathd merge the paths to both sites. All writes must go to the new primary,
// although multipathd remembers the old site's path as optimized when that site returns.
func TestMultipathHostInPartition(t *testing.T) {
	skipUnlessLong(t)
	near, far, link := pairedSites(t, oneNode, oneNode)
	host, err := far.lab.KernelHost(far.ctx, "host", 512, near.Network, far.Network)
	far.check(err)
	far.check(host.StartInitiator(far.ctx, lab.InitiatorConfig{Multipath: multipathConfig}))
	d := near.guardedDisk(far)
	run := func(script string, args ...string) error {
		seen, err := host.Shell(far.ctx, script, args...)
		t.Log(seen)
		return err
	}
	const failedPath = hostFunctions + "path 'failed faulty .*'"
	far.check(run(joinScript, d.target, near.node().Portal(), "50"))
	near.kill()
	far.ctl("replica failover vm --unplanned --keep-identity --yes")
	far.check(run(failedPath))
	far.check(run(joinScript, d.target, far.node().Portal(), "130"))

	near.check(link.Cut(near.ctx))
	wrote := make(chan error, 1)
	go func() { wrote <- run(writeScript) }()
	near.restart()
	far.check(<-wrote)
	written := far.copyOf(d)
	_, err = lab.QemuIO(far.ctx, written.file, "write -P 0x78 0 819200")
	far.check(err)
	far.serves(written)
	near.serves(d)

	near.check(link.Restore(near.ctx))
	far.check(run(failedPath))
}

// TestSiteOfLastRelease replicates between this release and 0.8, in both directions.
func TestSiteOfLastRelease(t *testing.T) {
	skipUnlessLong(t)
	near, far := newSite(t, "near").start(oneNode), newSite(t, "far")
	far.start(lab.ClusterConfig{Nodes: 1, Bin: labtest.ReleaseDir(far.ctx, t, far.lab, "f757200e")})
	near.pair(far)
	d := near.guardedDisk(far)
	near.ctl("replica set vm --strict")
	near.kill()
	near.restart()
	near.serves(d)
	r := near.replica("vm")
	if r.Access != api.ReplicaServing {
		t.Errorf("beside a site of 0.8: %+v", r)
	}
	far.failOver("vm", near)
	far.write(d, mib, mib)
	near.failOver("vm", far)
	near.serves(d)

	near.kill()
	far.ctl("replica failover vm --unplanned --yes")
	near.restart()
	expectPaths(near.login(d), scsi.Unavailable)

	near.ctl("replica failover vm --unplanned --keep-identity --yes")
	far.awaitRole("vm", api.ReplicaStale)
	far.ctl("replica release vm --yes")
	near.awaitReplica("vm", func(r api.Replica) bool { return r.Access == api.ReplicaServing })
	near.runAgain("vm")
	far.holds("vm", "", d)

	// Without its disk this site cannot accept a greeting, so it has to ask.
	near.check(near.Nodes[0].API.OfflineVolume(near.ctx, volume, true))
	far.ctl("replica failover vm --unplanned --yes")
	near.awaitRole("vm", api.ReplicaStale)
}
