package connect

import (
	"fmt"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/sanlab"
)

type arraySite struct {
	site
	array *sanlab.Array
}

func newArraySite(t *testing.T, nodes int) arraySite {
	s := newSite(t, lab.ClusterConfig{Nodes: nodes, Lease: "60s", Devices: "/dev/mapper/3*"})
	s.StartInitiators()
	return arraySite{s, s.StartArray()}
}

func (s arraySite) awaitPaths(node string, working, failed int) (san api.SAN) {
	s.T.Helper()
	s.await(fmt.Sprintf("%s has %d working and %d failed paths", node, working, failed), func() (err error) {
		san, err = s.Nodes[0].API.SAN(s.Ctx, node)
		states := map[string]int{}
		for _, p := range san.Paths {
			states[p.State]++
		}
		if err == nil && (states[api.SANConnected] != working || states[api.SANFailed] != failed) {
			err = fmt.Errorf("%+v", san)
		}
		return err
	})
	return san
}

func (s arraySite) sessions() string { return s.Shell(s.Nodes[0].Host, "ls /sys/class/iscsi_session") }

// TestISCSI takes a connection of two nodes through bad input, a lost path, a new secret and a power cut.
func TestISCSI(t *testing.T) {
	s := newArraySite(t, 2)
	a, n1, n2 := s.array, s.Nodes[0], s.Nodes[1]
	plain := "node san connect array1 --all --portal " + strings.Join(a.Portals, ",")
	connect := plain + " --user node --mutual-user array"
	secrets := sanlab.Secret + "\r\n" + sanlab.MutualSecret

	s.must(a.Script(s.Ctx, "target allow "+sanlab.Target+" "+lab.InitiatorPrefix+"n1"))
	for _, target := range []string{"", " --target " + sanlab.Target} {
		s.ctl(false, secrets, connect+target, "on n2: ", "does not admit the initiator "+lab.InitiatorPrefix+"n2")
	}
	s.must(a.Script(s.Ctx, "target allow "+sanlab.Target+" "+lab.InitiatorPrefix+"n2"))
	s.ctl(false, "", plain, "requires a CHAP user")
	s.ctl(false, "a wrong secret", plain+" --user node", "on n1, n2: ", "rejected the CHAP user or secret")
	s.ctl(false, sanlab.Secret+"\na wrong secret", connect, "a different mutual CHAP user or secret")
	s.ctl(false, secrets, connect+" --portal "+a.Address+":3999", ":3999: the portal is unreachable: nothing listens")
	for _, n := range s.Nodes {
		s.Shell(n.Host, "mkdir -p /etc/nvme; echo nqn.2026-01.test:clone >/etc/nvme/hostnqn")
	}
	s.ctl(false, "", plain+" --protocol nvme-tcp", "n1 and n2 have the same name")
	if s.sessions() != "" {
		t.Fatal("a refused connection has left sessions")
	}

	s.ctl(true, secrets, connect, "/dev/mapper/")
	paths := s.awaitPaths("n1", 2, 0).Paths
	s.ctl(true, "", "volume add "+paths[0].Multipath+" --name Volume1 --format xfs")
	s.must(s.Export(s.Ctx, lab.ClusterImage, lab.ClusterTarget, 16<<20))
	s.io(n2, "write -P 7 0 1M")

	before := s.sessions()
	s.ctl(false, "a wrong secret", plain+" --user node", "rejected the CHAP", "nothing was changed")
	s.ctl(false, "", "node san disconnect array1 --node n2", "carries volume Volume1")
	s.must(a.Script(s.Ctx, "target create --allow all "+sanlab.Target+"2"))
	s.ctl(false, "", plain+" --target "+sanlab.Target+"2", "last working path to volume Volume1")
	s.must(a.Script(s.Ctx, "target delete "+sanlab.Target+"2"))
	s.Shell(n1.Host, `"$1/lunarctl" system san --logout`, s.Lab.Bin) // as in a restart of the unit

	const newSecret = "the-second-secret"
	_, err := a.CtlInput(s.Ctx, newSecret+"\n", "target", "chap", sanlab.Target, "--user", sanlab.User,
		"--keep-sessions")
	s.must(err)
	secrets = newSecret + "\n" + sanlab.MutualSecret
	s.ctl(true, secrets, connect, "Volume1")
	if after := s.sessions(); after != before {
		t.Fatalf("the sessions %q were replaced by %q", before, after)
	}

	// The session that returns still has the old secret.
	s.must(n2.Host.CutPortal(s.Ctx, a.Portals[1]))
	s.awaitProblem(true, "node n2 cannot use a SAN portal: "+a.Portals[1]+" of array1: the portal is unreachable")
	s.awaitPaths("n2", 1, 1)
	s.io(n2, "read -P 7 0 1M")
	s.must(n2.Host.RestorePortal(s.Ctx, a.Portals[1]))
	s.awaitPaths("n2", 2, 0)
	s.awaitProblem(false, "SAN portal")
	s.io(n2, "write -P 8 0 1M")

	s.must(n2.PowerOff(s.Ctx))
	s.must(n2.PowerOn(s.Ctx))
	s.awaitPaths("n2", 2, 0)
	s.io(n2, "read -P 8 0 1M")

	s.ctl(true, secrets, strings.Replace(connect, ","+a.Portals[1], "", 1), "not in use: "+a.Portals[1])
	s.io(n1, "write -P 9 0 1M")
	s.must(n1.Script(s.Ctx, "target delete --force "+lab.ClusterTarget, "volume eject Volume1"))
	s.ctl(true, "", "node san disconnect array1 --all")
	s.awaitPaths("n2", 0, 0)
	s.Shell(n1.Host, `! find /etc/iscsi /var/lib/iscsi | grep lunar-san >&2`)
	s.checkHidden(newSecret)
}

// lioSetup serves the targets "own" and "host" by Linux's target, with mutual CHAP for discovery.
const lioSetup = `modprobe -a configfs target_core_file iscsi_target_mod
mountpoint -q /sys/kernel/config || mount -t configfs config /sys/kernel/config
cd /sys/kernel/config/target
for name in own host; do
	group=iscsi/iqn.2026-01.test.lio:$name/tpgt_7
	mkdir -p $group/np/$1
	echo 0 | tee $group/attrib/{authentication,demo_mode_write_protect}
	echo 1 | tee $group/attrib/generate_node_acls $group/enable
done
cd iscsi/discovery_auth
printf finder >userid; printf secret-of-finder >password
printf lio >userid_mutual; printf secret-of-the-lio >password_mutual
echo 1 >enforce_discovery_auth`

const lioAddLUN = `cd /sys/kernel/config/target
for name in own host; do
	store=$PWD/core/fileio_0/$name$1 lun=iscsi/iqn.2026-01.test.lio:$name/tpgt_7/lun/lun_$1
	mkdir -p $store $lun
	echo fd_dev_name=/var/tmp/$name$1,fd_dev_size=16777216 >$store/control
	echo 1 >$store/enable
	cat /proc/sys/kernel/random/uuid >$store/wwn/vpd_unit_serial
	ln -s $store $lun/store
done`

// TestBesideTheHostsSessions uses a second kind of array, to which the host has a session of its own.
func TestBesideTheHostsSessions(t *testing.T) {
	s := newArraySite(t, 1)
	host, portal := s.Nodes[0].Host, s.array.Address+":3270"
	s.Shell(s.array.Host, lioSetup, portal)
	plain := "node san connect lio --portal " + portal
	connect := plain + " --discovery-user finder --discovery-mutual-user lio"
	const secrets = "secret-of-finder\nsecret-of-the-lio"
	s.ctl(false, "", plain, "requires a discovery CHAP")
	s.ctl(false, "wrong-"+secrets, connect, "rejected the discovery CHAP")
	s.ctl(true, secrets, connect)
	if sessions := strings.Fields(s.sessions()); len(sessions) != 2 {
		t.Fatalf("two targets have the sessions %q", sessions)
	}
	s.ctl(true, "", "node san disconnect lio")

	s.Shell(s.array.Host, lioAddLUN, "0")
	s.Shell(host,
		`for step in --op=new --login; do iscsiadm -m node -T iqn.2026-01.test.lio:host -p $1 $step; done`, portal)
	const hostState = "ls /sys/class/iscsi_session; find /etc/iscsi /var/lib/iscsi -type f | sort | xargs md5sum"
	before := s.Shell(host, hostState)
	s.ctl(false, secrets, connect, "the host has its own session to target iqn.2026-01.test.lio:host")
	s.ctl(true, "", plain+" --target iqn.2026-01.test.lio:own")
	s.awaitPaths("n1", 2, 0)
	s.Shell(s.array.Host, lioAddLUN, "1")
	s.ctl(true, "", "node san rescan")
	for _, p := range s.awaitPaths("n1", 3, 0).Paths { // the host's session is not scanned
		if (p.Connection == "lio") != (p.Multipath != "") {
			t.Fatalf("only Lunar's disks should have maps: %+v", p)
		}
	}
	s.Shell(host, `set -- /dev/mapper/3*; mkfs.ext4 -q $1; mount -m $1 /run/used`)
	s.ctl(false, "", "node san disconnect lio", "mounted or claimed")
	s.Shell(host, `umount /run/used; "$1/lunarctl" system san --logout`, s.Lab.Bin)
	s.ctl(true, "", "node san disconnect lio")
	s.Shell(host, `! find /etc/iscsi /var/lib/iscsi | grep lunar-san >&2`)
	if after := s.Shell(host, hostState); after != before {
		t.Errorf("the host had\n%s\nand has\n%s", before, after)
	}

	// The appliance's setting takes its credentials from iscsid.conf, and uses every advertised portal.
	const set = `mkdir -p /run/lunar-appliance; echo $1 >/run/lunar-appliance/san`
	s.Shell(host, "iscsiadm -m node --logout; "+set, s.array.Address+":3999")
	s.awaitProblem(true, ":3999 of boot: the portal is unreachable")
	s.Shell(host, set, s.array.Address)
	s.awaitProblem(true, "requires other CHAP credentials")
	s.Shell(host,
		`printf 'node.session.auth.%s = %s\n' authmethod CHAP username "$1" password "$2" >>/etc/iscsi/iscsid.conf`,
		sanlab.User, sanlab.Secret)
	s.awaitPaths("n1", 2, 0)
	s.awaitProblem(false, "SAN portal")
	s.ctl(false, "", "node san disconnect boot", "the appliance's setting")
}
