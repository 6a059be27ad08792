package proxmox

import (
	"fmt"
	"testing"
	"time"

	"lunar/appliance/api"
)

// TestPVEFailover follows the manual after a disaster, and fails back.
func TestPVEFailover(t *testing.T) {
	needCheckouts(t)
	south, north := singleNode(t, 320<<20, false), singleNode(t, 320<<20, false)
	a := south.startPVE(1)[0]
	a.addStorage()
	a.sh("pvesm set san --lunar-initiator qemu")
	pointAt := func(s *testSite, folder string) {
		token := s.token(api.TokenOperator)
		a.follow("reference/proxmox.md", "After a failover", "192.0.2.10", s.servers,
			"FINGERPRINT", token.Fingerprint, "TOKEN", token.Secret, "south/san", folder)
	}
	disk := a.alloc(100)
	a.io(disk, "write -P 1 0 8k")
	a.call("volume_snapshot", disk, "before")
	a.call("activate_volumes", []string{disk})
	a.fails("pvesm set san --lunar-folder other", "cannot change while disks")
	check(t, south.node.ReplicateTo(south.ctx, north.node, volume))
	check(t, south.node.Stop())

	check(t, north.node.Script(north.ctx, "replica failover vms --unplanned --new-identity --yes"))
	pointAt(north, "south/san")
	a.io(disk, "read -P 1 0 8k")
	a.io(disk, "write -P 2 0 4k")
	a.refuses("has no snapshot 'before'", "volume_snapshot_rollback", disk, "before")
	added := a.alloc(100)
	a.io(added, "write -P 3 0 4k")
	a.call("deactivate_volumes", []string{disk, added})

	check(t, south.node.Start(south.ctx))
	check(t, south.node.Script(south.ctx, "replica release vms --yes"))
	check(t, north.node.Script(north.ctx, "replica run vms"))
	check(t, south.node.Script(south.ctx, "replica failover vms --yes"))
	pointAt(south, "san")
	a.io(disk, "read -P 2 0 4k")
	a.io(added, "read -P 3 0 4k")
	const config = "/etc/pve/local/qemu-server/100.conf"
	a.sh(fmt.Sprintf(`printf '[before]\nscsi0: %s\nsnaptime: %d\n' >%s`, disk, time.Now().Unix()+3600, config))
	a.refuses("may be at another site", "volume_snapshot_rollback", disk, "before")
	a.sh("rm " + config)
	a.call("volume_snapshot_rollback", disk, "before")
	a.io(disk, "read -P 1 0 8k")

	a.sh("echo reinstalled >/etc/pve/pve-root-ca.pem")
	a.refuses("another Proxmox cluster", "vdisk_free", disk)
	a.sh("pvesm set san --lunar-take-over 1; ! grep take-over /etc/pve/storage.cfg")
	a.io(disk, "read -P 1 0 8k")
}
