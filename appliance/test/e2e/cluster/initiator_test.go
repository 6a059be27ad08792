package cluster

import (
	"os"
	"os/exec"
	"testing"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// logInScript takes a target and its portals. It makes /dev/mapper/lun, a multipath map with a path
// through each portal, of which it prefers the first.
const logInScript = `target=$1; shift
modprobe -a sd_mod iscsi_tcp dm_multipath dm_round_robin
rm -rf /etc/iscsi/nodes /etc/iscsi/send_targets
mkdir -p /run/lock/iscsi
echo InitiatorName=iqn.2026-01.lunar.test:kernel >/etc/iscsi/initiatorname.iscsi
printf '%s\n' 'node.session.timeo.replacement_timeout = 2' 'node.conn[0].timeo.noop_out_interval = 2' \
	'node.conn[0].timeo.noop_out_timeout = 3' >/etc/iscsi/iscsid.conf
iscsid
groups=
for disk in a b c; do
	iscsiadm -m node -T "$target" -p "$1" -o new
	iscsiadm -m node -T "$target" -p "$1" --login
	timeout 60 sh -c "until test -b /dev/sd$disk; do sleep 0.2; done"
	groups="$groups round-robin 0 1 1 /dev/sd$disk 1"
	shift
done
dmsetup create lun --noudevsync --table "0 $(blockdev --getsz /dev/sda) multipath 0 0 3 1 $groups"
dmsetup mknodes`

// TestKernelInitiatorOnOwnKernels has a fourth kernel use the LUN by iscsi_tcp and dm-multipath, and lose
// the node of its preferred path.
func TestKernelInitiatorOnOwnKernels(t *testing.T) {
	skipUnlessLong(t)
	if _, err := exec.LookPath("iscsiadm"); err != nil {
		t.Fatalf("%v: run appliance/test/packages.sh initiator", err)
	}
	b := newGrantCluster(t, patientLease)
	host, err := b.lab.KernelHost(b.ctx, "initiator", 512, b.Network)
	labtest.Check(t, err)
	run := func(argv ...string) {
		t.Helper()
		_, err := host.Run(b.ctx, argv...)
		labtest.Check(t, err)
	}
	run("sh", "-ec", logInScript, "sh", lab.ClusterTarget,
		b.Nodes[0].Portal(), b.Nodes[1].Portal(), b.Nodes[2].Portal())
	data := labtest.RandomBytes(128 << 10)
	labtest.Check(t, os.WriteFile(b.lab.Path("data"), data, 0o600))
	run("dd", "if=data", "of=/dev/mapper/lun", "bs=64k", "count=1", "oflag=direct")
	labtest.Check(t, b.Nodes[0].PowerOff(b.ctx))
	run("dd", "if=data", "of=/dev/mapper/lun", "bs=64k", "skip=1", "seek=1", "oflag=direct")
	run("cmp", "-n", "128k", "data", "/dev/mapper/lun")
	labtest.Check(t, b.Nodes[0].PowerOn(b.ctx))
	b.expectEverywhere("writes by multipath", 0, data)
}
