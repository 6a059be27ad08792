package replication

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// leaveScript makes the host forget its portals, as the manual says.
const leaveScript = `multipathd disablequeueing maps
iscsiadm -m node --logout
iscsiadm -m node --op delete`

// stampScript writes the letter $1 over MiB number $2 of the disk whose NAA is $3.
const stampScript = `head -c 1M /dev/zero | tr '\0' $1 |
	dd of=/dev/disk/by-id/dm-uuid-mpath-3$3 bs=1M seek=$2 iflag=fullblock oflag=direct conv=nocreat,fsync`

// TestDisasterDrill destroys the first site, reinstalls the second site's node, fails over, rebuilds the first site on
// an empty disk, and fails back. A multipath host writes at each stage.
func TestDisasterDrill(t *testing.T) {
	skipUnlessLong(t)
	near, far, _ := pairedSites(t, oneNode, oneNode)
	rebuilt := newSite(t, "near").start(oneNode)
	rebuilt.link(far)
	host, err := far.lab.KernelHost(far.ctx, "host", 512, near.Network, far.Network, rebuilt.Network)
	far.check(err)
	far.check(host.StartInitiator(far.ctx, lab.InitiatorConfig{Multipath: multipathConfig}))
	d := near.createDisk("vm/disk.img", 16*mib)
	original, _ := near.lun(d.target, 0)
	run := func(script string, args ...string) {
		t.Helper()
		_, err := host.Shell(far.ctx, script, args...)
		far.check(err)
	}
	stamp := func(s *site, priority string, stage int) {
		t.Helper()
		run(joinScript, d.target, s.node().Portal(), priority)
		run(stampScript, string(rune('a'+stage)), fmt.Sprint(stage), strings.TrimPrefix(original.NAA, "naa."))
		_, err := lab.QemuIO(s.ctx, d.file, fmt.Sprintf("write -P %d %dM 1M", 'a'+stage, stage))
		s.check(err)
		s.serves(d)
	}
	hook, hookRan := far.lab.Path("hook"), far.lab.Path("hook.ran")
	far.check(os.WriteFile(hook, []byte("#!/bin/sh\ntouch \"$0.ran\"\n"), 0o700))
	runsHook := func(s *site, command string) bool {
		t.Helper()
		far.check(os.RemoveAll(hookRan))
		s.ctl("%s", command)
		_, err := os.Stat(hookRan)
		return err == nil
	}
	backUp := func(s *site) {
		t.Helper()
		s.awaitKind("setup-waiting", "hooks (1), schedules (1)")
		if runsHook(s, "backup run "+volume+" --to "+t.TempDir()) {
			t.Error("a hook ran before its approval")
		}
		s.ctl("volume approve %s --yes", volume)
		if !runsHook(s, "schedule run nightly") {
			t.Error("the approved hook did not run")
		}
	}
	near.ctl("image hook %s/%s --before %s", volume, d.path, hook)
	backups := far.lab.Path("backups")
	far.check(os.Mkdir(backups, 0o700))
	near.ctl("schedule create nightly backup %s --to %s --when 02:30 --keep 3", volume, backups)
	near.ctl("replica create vm %s --site far --to %[1]s/near --every 24h", volume)
	oldest, blank := near.awaitFirstCopy("vm").Newest, near.copyOf(d)
	stamp(near, "50", 0)
	near.run("vm")

	near.kill()
	run(leaveScript)
	far.check(far.Nodes[0].Reinstall(far.ctx))
	far.ctl("volume add %s --name %s --take-over", far.Nodes[0].Path.Path, volume)
	far.ctl("replica failover vm --unplanned --keep-identity --yes")
	stamp(far, "130", 1)
	backUp(far)

	far.check(lab.Pair(far.ctx, far.Cluster, "far", rebuilt.Cluster, "near", api.SiteRules{Allow: []string{volume}}))
	far.run("vm")
	run(leaveScript)
	rebuilt.failOver("vm", far)
	stamp(rebuilt, "50", 2)
	backUp(rebuilt)
	rebuilt.hasImages(d.path)
	rebuilt.run("vm")
	far.holds("vm", "", d)
	far.holds("vm", oldest, blank)
	if all := ask[[]api.BackupPoint](far, "backup points --from %s", backups); len(all) != 2 ||
		len(all[0].Images) != 1 || len(all[1].Images) != 1 {
		t.Errorf("the backups are %+v", all)
	}
}

// A site that was rebuilt from a backup serves none of its old copies, and receives only the differences.
func TestFailbackBuildsOnRestoredImages(t *testing.T) {
	skipUnlessLong(t)
	near, far, _ := pairedSites(t, oneNode, oneNode)
	d, backups := near.guardedDisk(far), far.lab.Path("backups")
	far.check(os.Mkdir(backups, 0o700))
	near.ctl("backup run %s --to %s", volume, backups)
	near.kill()
	far.ctl("replica failover vm --unplanned --keep-identity --yes")
	far.write(d, 64<<10, 0)

	rebuilt := newSite(t, "new").start(oneNode)
	rebuilt.ctl("backup restore %s --from %s", volume, backups)
	rebuilt.pair(far)
	far.refuses("still paired", "replica set vm --site new")
	far.ctl("site remove near --force")
	far.ctl("replica set vm --site new")
	rebuilt.awaitKind("replica-stale", "unavailable")
	rebuilt.ctl("replica release vm --yes")
	far.run("vm")
	for _, p := range rebuilt.replica("vm").Points {
		rebuilt.sentAtMost(p, 64<<10)
	}
	rebuilt.failOver("vm", far)
	rebuilt.serves(d)
}

func TestVerificationSendsLittle(t *testing.T) {
	skipUnlessLong(t)
	near, far, link := pairedSites(t, oneNode, oneNode)
	const size = 512 * mib
	near.change(near.createDisk("vm/disk.img", 1<<40), "write -P 7 0 256M", "write -P 8 900G 256M")
	near.replicate("vm", far)
	far.carries(link, 1, size/2000, func() {
		near.carries(link, 1, size/2000, func() {
			if v := ask[api.ReplicaVerification](near, "replica verify vm"); v.Bytes != size || len(v.Findings) > 0 {
				t.Errorf("the verification: %+v", v)
			}
		})
	})
}

// The points of an old image keep arriving while a new image crosses a slow link.
func TestNewImageDelaysNoOtherImage(t *testing.T) {
	skipUnlessLong(t)
	near, far, _ := pairedSites(t, oneNode, oneNode)
	old, added := near.guardedDisk(far), near.createDisk("vm/new.img", 32*mib)
	near.write(added, 32*mib, 0)
	near.write(old, 4096, 0)
	near.ctl("replica set vm --every 1m --bandwidth 64KiB")
	far.awaitKind("replica-first-copy", "1 new image")
	far.holds("vm", "", old)
	near.ctl("replica set vm --bandwidth 0")
	far.failOver("vm", near)
	far.serves(old, added)
}

// Release 0.7 stores no record on the volume.
func TestStandbyOfRelease07IsAdopted(t *testing.T) {
	skipUnlessLong(t)
	near, far := newSite(t, "near"), newSite(t, "far")
	old := lab.ClusterConfig{Nodes: 1, Bin: labtest.ReleaseDir(far.ctx, t, far.lab, "612151b")}
	near.start(old)
	far.start(old)
	near.pair(far)
	d, n := near.guardedDisk(far), far.Nodes[0]
	near.kill()
	n.Bin = far.lab.Bin
	far.check(n.Reinstall(far.ctx))
	far.ctl("volume add %s --name %s --take-over", n.Path.Path, volume)
	far.ctl("replica failover %s --unplanned --keep-identity --yes", ask[[]api.Replica](far, "replica list")[0].Name)
	far.serves(d)
}
