package upgrade

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// backUp checks the backups that the old node's release has.
func (m *mixedCluster) backUp(commit string, old, recent *lab.ClusterNode) {
	m.refuseUnpacedBackup(old, recent)
	switch commit {
	case "23fff06":
		m.backUpAcrossReleases(old, recent)
	case "5f3984c":
		m.continueBackupChain(old, recent, false)
		m.keepOldReleaseOut(old, recent)
	default:
		m.continueBackupChain(old, recent, true)
	}
}

// backUpAcrossReleases lets each release see and end the other's backup. The old node coordinates
// before and after.
func (m *mixedCluster) backUpAcrossReleases(old, recent *lab.ClusterNode) {
	t, ctx, images := m.t, m.ctx, []string{lab.ClusterVolume + "/small.img"}
	_, err := recent.API.CreateImage(ctx, api.CreateImage{Image: images[0], Size: mib, Thick: true})
	labtest.Check(t, err)
	grow := func() error {
		_, err := old.API.ChangeImage(ctx, images[0], api.ChangeImage{Size: 2 * mib})
		return err
	}
	run := api.RunBackup{Volume: lab.ClusterVolume, Images: images, To: t.TempDir()}

	b, err := old.API.BeginBackup(ctx, api.BeginBackup{Volume: lab.ClusterVolume, Images: images, Snapshot: "old", WaitNS: new(int64)})
	labtest.Check(t, err)
	_, err = recent.API.RunBackup(ctx, run)
	apitest.WantRefusal(t, err, api.Busy, b.ID)
	m.move(recent)
	apitest.WantRefusal(t, grow(), api.Busy, b.ID)
	labtest.Check(t, recent.API.EndBackup(ctx, lab.ClusterVolume))

	_, err = recent.API.BeginBackup(ctx, api.BeginBackup{Volume: lab.ClusterVolume, Images: images, Snapshot: "new", Since: "old"})
	labtest.Check(t, err)
	m.move(old)
	labtest.Check(t, grow())
	labtest.Check(t, lab.Poll(time.Minute, func() error { return old.API.EndBackup(ctx, lab.ClusterVolume) }))

	done, err := recent.API.RunBackup(ctx, run)
	labtest.Check(t, err)
	_, err = lab.Run(ctx, "qemu-io", "-r", "-c", "read -P 0 0 2M", filepath.Join(run.To, done.Point.Images[0].File))
	labtest.Check(t, err)
	m.move(old)
}

// continueBackupChain has the two releases take turns at the restore points of one destination.
// The last point is compressed, and if the old release can do that, all but the first.
func (m *mixedCluster) continueBackupChain(old, recent *lab.ClusterNode, oldCompresses bool) {
	const target = "iqn.2026-01.lunar.test:chain"
	t, ctx, image := m.t, m.ctx, lab.ClusterVolume+"/small.img"
	labtest.Check(t, m.Export(ctx, image, target, 4*mib))
	run := api.RunBackup{Volume: lab.ClusterVolume, Images: []string{image}, To: t.TempDir()}
	reads := []string{"qemu-io", "-r"}
	for i, n := range []*lab.ClusterNode{old, recent, old, recent} {
		block := fmt.Sprintf("-P %d %dM 64k", i+1, i)
		_, err := lab.Run(ctx, "qemu-io", "-f", "raw", "-c", "write "+block, n.URL(target))
		labtest.Check(t, err)
		run.Compress = i == 3 || i > 0 && oldCompresses
		done, err := n.API.RunBackup(ctx, run)
		labtest.Check(t, err)
		reads = append(reads, "-c", "read "+block)
		_, err = lab.Run(ctx, append(reads, filepath.Join(run.To, done.Point.Images[0].File))...)
		labtest.Check(t, err)
	}
}

// keepOldReleaseOut lets the old release meet folders that it cannot read. It must change nothing in them.
func (m *mixedCluster) keepOldReleaseOut(old, recent *lab.ClusterNode) {
	t, ctx, env := m.t, m.ctx, filepath.Join(m.t.TempDir(), "env")
	labtest.Check(t, os.WriteFile(env, []byte("LUNAR_BACKUP_PASSWORD=a long password"), 0o600))
	for _, encrypt := range []bool{false, true} {
		run := api.RunBackup{Volume: lab.ClusterVolume, Images: []string{lab.ClusterVolume + "/small.img"},
			To: t.TempDir(), EnvFile: env, Compress: !encrypt, Encrypt: encrypt}
		_, err := recent.API.RunBackup(ctx, run)
		labtest.Check(t, err)
		before, _ := filepath.Glob(run.To + "/*/*")
		run.Full, run.Keep, run.Compress, run.Encrypt = true, "1", false, false
		_, err = old.API.RunBackup(ctx, run)
		apitest.WantRefusal(t, err, api.Invalid, "later release")
		if after, _ := filepath.Glob(run.To + "/*/*"); !slices.Equal(before, after) {
			t.Errorf("%q has become %q", before, after)
		}
	}
}

// refuseUnpacedBackup fails if a node may serve a backup with a bandwidth that it would ignore.
func (m *mixedCluster) refuseUnpacedBackup(old, recent *lab.ClusterNode) {
	v, err := old.API.Version(m.ctx)
	labtest.Check(m.t, err)
	if !slices.Contains(v.Features, api.FeatureNBDBandwidth) {
		_, err = recent.API.BeginBackup(m.ctx, api.BeginBackup{Volume: lab.ClusterVolume, Node: old.Name, Bandwidth: mib})
		apitest.WantRefusal(m.t, err, api.Refused, "node "+old.Name, api.FeatureNBDBandwidth)
	}
}
