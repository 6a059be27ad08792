package csi

import (
	"errors"
	"regexp"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"

	"lunar/appliance/test/lab/readme"
)

// use runs commands of qemu-io on the volume at a site.
func (v *testVolume) use(s *testSite, commands ...string) {
	s.t.Helper()
	v.s = s
	s.must(v.attach("a"))
	s.must(s.qemuIO(v.published, commands...))
	s.must(v.detach("a"))
}

// relocate restarts the driver with the manual's value, for a replica of that volume.
func (s *testSite) relocate(volume string) {
	step := strings.Join(readme.Commands(s.t, "reference/kubernetes.md", "After a failover"), " ")
	value := regexp.MustCompile(`relocated=\{(.*?)\}`).FindStringSubmatch(step)[1]
	s.flags = []string{"--relocated", strings.Replace(value, pool, volume, 1)}
	s.restartDriver()
}

func TestFailoverAndFailback(t *testing.T) {
	south, north := newSite(t), newSite(t)
	v := south.volume("pvc-1", "", 8*mib)
	south.must(v.create())
	v.use(south, "write -P 1 0 1M")
	south.must(south.lunard.ReplicateTo(south.ctx, north.lunard, pool))
	north.must(north.lunard.Script(north.ctx, "replica failover vms --yes"))
	south.refused(v.delete(), codes.FailedPrecondition, "not the primary")
	v.use(north, "read -P 1 0 1M", "write -P 2 0 4k")
	north.refused(v.delete(), codes.FailedPrecondition, "set the driver's relocated")

	north.relocate(pool)
	north.must(v.snapshot())
	north.checkIDsAreKept(v)
	added, clone := north.volume("pvc-2", "", 8*mib), v.clone("pvc-3")
	north.must(errors.Join(added.create(), clone.create(), v.deleteSnapshot(), v.delete()))
	added.use(north, "write -P 3 0 1M")

	south.must(south.lunard.Script(south.ctx, "replica failover vms --yes"))
	north.refused(north.volume("pvc-4", "", 8*mib).create(), codes.FailedPrecondition, "not the primary")
	added.use(south, "read -P 3 0 1M")
	clone.use(south, "read -P 2 0 4k", "read -P 1 4k 4k")
	v.s = south
	south.refused(v.attach("a"), codes.NotFound, "")
}

// A moved volume keeps its handle at the standby, and after the restore of its new pool in another cluster.
func TestMovedVolumeAfterADisaster(t *testing.T) {
	south, north, dir := newSite(t), newSite(t), t.TempDir()
	v := south.volume("pvc-1", "", 8*mib)
	south.must(v.create())
	v.use(south, "write -P 1 0 1M")
	south.addPools("Second")
	south.must(south.lunard.Script(south.ctx, "image move "+v.id+" Second --kubernetes", "backup run Second --to "+dir))
	south.must(v.attach("a"))
	south.must(south.lunard.ReplicateTo(south.ctx, north.lunard, "Second"))
	south.must(south.lunard.Stop())

	north.must(north.lunard.Script(north.ctx, "replica failover vms --unplanned --yes --new-identity"))
	north.relocate("Second")
	v.s = north
	north.must(v.detach("a")) // of the attachment at the lost site
	v.use(north, "read -P 1 0 1M")
	north.must(v.snapshot())
	north.checkIDsAreKept(v)

	north.must(v.attach("a"))
	north.must(north.lunard.Script(north.ctx, "replica delete vms --force"))
	north.flags = nil
	north.restartDriver()
	north.refused(v.detach("a"), codes.FailedPrecondition, "set the driver's relocated")

	rebuilt := newSite(t)
	rebuilt.addPools("Second")
	rebuilt.must(rebuilt.lunard.Script(rebuilt.ctx, "backup restore Second --from "+dir))
	v.use(rebuilt, "read -P 1 0 1M")
}
