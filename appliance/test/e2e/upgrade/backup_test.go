package upgrade

import (
	"fmt"
	"path/filepath"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// continueBackupChain has the two releases take turns at the restore points of one destination.
// All points but the first are compressed.
func (m *mixedCluster) continueBackupChain(old, recent *lab.ClusterNode) {
	const target = "iqn.2026-01.lunar.test:chain"
	t, ctx, image := m.t, m.ctx, lab.ClusterVolume+"/small.img"
	labtest.Check(t, m.Export(ctx, image, target, 4*mib))
	run := api.RunBackup{Volume: lab.ClusterVolume, Images: []string{image}, To: t.TempDir()}
	reads := []string{"qemu-io", "-r"}
	for i, n := range []*lab.ClusterNode{old, recent, old, recent} {
		block := fmt.Sprintf("-P %d %dM 64k", i+1, i)
		_, err := lab.Run(ctx, "qemu-io", "-f", "raw", "-c", "write "+block, n.URL(target))
		labtest.Check(t, err)
		run.Compress = i > 0
		done, err := n.API.RunBackup(ctx, run)
		labtest.Check(t, err)
		reads = append(reads, "-c", "read "+block)
		_, err = lab.Run(ctx, append(reads, filepath.Join(run.To, done.Point.Images[0].File))...)
		labtest.Check(t, err)
	}
}
