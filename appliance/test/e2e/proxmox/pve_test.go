package proxmox

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
)

// asHost returns a shell's word with which Debian's QEMU opens a path as Proxmox's does: by the host's
// initiator name.
func (n pveNode) asHost(path string) string {
	url, isISCSI := strings.CutPrefix(path, "iscsi://")
	if !isISCSI {
		return "'" + path + "'"
	}
	parts := strings.Split(url, "/")
	return fmt.Sprintf(`'json:{"file":{"driver":"iscsi","transport":"tcp","portal":%q,"target":%q,"lun":%s,`+
		`"initiator-name":%q}}'`, parts[0], parts[1], parts[2], iqnOf(n.name))
}

// TestPVECluster runs three Proxmox nodes with QEMU's initiator on three Lunar nodes.
func TestPVECluster(t *testing.T) {
	needCheckouts(t)
	clusterOf(t, 3).runOnThreeNodes([]clusterPart{
		{"pvesm", testPvesm}, {"qm", testQm}, {"migration", testMigration},
		{"fifty", testFiftyAtOnce}, {"deaths", testDeaths}, {"failover", testLunarNodeAway},
	})
}

// clusterPart is a subtest for three Proxmox nodes.
type clusterPart struct {
	name string
	run  func(t *testing.T, a, b, c pveNode)
}

func (s *testSite) runOnThreeNodes(parts []clusterPart) {
	t := s.t
	nodes := s.startPVE(3)
	t.Log(nodes[0].addStorage())
	nodes[0].sh("pvesm set san --lunar-initiator qemu")
	for _, part := range parts {
		t.Run(part.name, func(t *testing.T) {
			s.t = t
			part.run(t, nodes[0], nodes[1], nodes[2])
			s.wantEmpty()
		})
	}
}

func testPvesm(t *testing.T, a, b, _ pveNode) {
	const disk, copied = "san:vm-100-Odd_name@1%", "san:vm-101-disk-0"
	a.sh("pvesm alloc san 100 vm-100-Odd_name@1% 4M")
	a.io(disk, "write -P 1 0 1M")
	a.call("volume_snapshot", disk, "one")
	a.io(disk, "write -P 2 0 1M")
	b.sh("pvesm export " + disk + " raw+size - --snapshot one | pvesm import " + copied + " raw+size -")
	b.io(copied, "read -P 1 0 1M")
	equal(t, "list", b.sh("pvesm list san --vmid 100 | tail -n +2 | xargs"), disk+" raw images 4194304 100")
	v, err := a.api.Volume(a.ctx, volume)
	check(t, err)
	if info := a.call("storage_info"); !strings.Contains(info, fmt.Sprintf(`"shared":1,"total":%d,"type":"lunar"`, v.Size)) {
		t.Errorf("a volume of %d bytes: %s", v.Size, info)
	}
	_, err = a.trySh("pvesm set san --password " + a.token(api.TokenViewer).Secret)
	wantError(t, err, "may only read")
	a.sh("! grep lunar_ /etc/pve/storage.cfg")
	a.refuses("unsupported format", "vdisk_alloc", "san", 100, "qcow2", nil, 1024)
	a.refuses("no snapshot 'two'", "volume_snapshot_rollback", disk, "two")
	b.sh("pvesm free " + disk)
	b.call("vdisk_free", b.call("rename_volume", copied, 102))
}

func testQm(t *testing.T, a, _, _ pveNode) {
	const disk = "san:vm-100-disk-0"
	a.follow("reference/proxmox.md", "Create a VM and snapshots")
	equal(t, "size after the rollback", a.call("volume_size_info", disk), fmt.Sprint(1<<30))
	a.follow("reference/proxmox.md", "Clone a VM")
	a.io(disk, "write -P 3 0 1M")
	a.sh("qm snapshot 100 written")
	a.io(disk, "write -P 4 0 1M")
	a.sh("qm clone 100 101 --full --snapname written; qm template 101; qm clone 101 102 | grep 'linked clone'")
	a.sh("qm destroy 100; qm destroy 101")
	a.io("san:vm-103-disk-0", "read -P 0 0 1M")
	a.sh("qm destroy 103")
	// qemu-img opens the paths as vma and pbs-restore do.
	path, size, _ := strings.Cut(a.sh("vzdump-disks 102 | tail -1"), " ")
	equal(t, "size for the backup", size, fmt.Sprint(1<<30))
	a.sh("qemu-img convert -f raw " + a.asHost(path) + " backup.raw")
	restored := a.call("vdisk_alloc", "san", 102, "raw", nil, 1<<20)
	a.call("activate_volumes", []string{restored})
	a.sh("qemu-img convert -n --target-is-zero -f raw backup.raw " + a.asHost(a.call("path", restored)))
	a.io(restored, "read -P 3 0 1M")
	a.sh("qm destroy 102 --destroy-unreferenced-disks")
}

func testMigration(t *testing.T, a, b, c pveNode) {
	disk := a.alloc(110)
	list := []string{disk}
	shutOut := func(n pveNode) {
		t.Helper()
		_, err := n.trySh("qemu-img info " + n.asHost(n.call("path", disk)))
		wantError(t, err, "Authorization failure")
	}
	source := a.bootAndGrow(disk)
	shutOut(b)
	a.call("volume_snapshot", disk, "running")
	a.refuses("stays active", "deactivate_volumes", list)
	c.refuses("in use on node pve1", "vdisk_free", disk)

	channel := "unix:" + a.lab.Path("migration")
	target := b.startQEMU(disk, "-incoming", channel)
	equal(t, "hosts during the migration", a.hostsOf(disk), "pve1 pve2")
	shutOut(c)
	source.qmp("migrate", fmt.Sprintf(`"uri":%q`, channel))
	check(t, lab.Poll(time.Minute, func() error {
		if status := target.qmp("query-status", ""); !strings.Contains(status, `"running": true`) {
			return errors.New(status)
		}
		return nil
	}))
	source.Kill()
	a.call("deactivate_volumes", list)
	equal(t, "hosts after the migration", a.hostsOf(disk), "pve2")
	shutOut(a)
	target.write(8, "6M")
	c.io(disk, "read -P 8 6M 4k")

	// The second node hangs with its session open.
	b.sh(fmt.Sprint("touch /etc/pve/local/offline; kill -STOP ", target.PID()))
	defer b.sh("rm /etc/pve/local/offline")
	c.call("volume_snapshot_rollback", disk, "running")
	c.io(disk, "read -P 7 6M 4k")
	c.call("vdisk_free", disk)
}

// lifeCycle takes a disk through all operations, changing nodes. Its content depends on seed.
func lifeCycle(nodes []pveNode, seed int) (err error) {
	n := nodes[seed%3]
	call := func(function string, args ...any) (out string) {
		if err == nil {
			out, err = n.send(storageCall{Function: function, Args: args})
		}
		return out
	}
	access := func(disk, verb string, step int) {
		call("activate_volumes", []string{disk})
		if path := call("path", disk); err == nil {
			_, err = n.trySh(fmt.Sprintf("qemu-io -f raw -c '%s -P %d 0 4k' %s", verb, 3*seed+step, n.asHost(path)))
		}
	}
	vmid := 200 + seed%5 // ten workers compete for each guest's names
	base := call("vdisk_create_base", call("vdisk_alloc", "san", 300+seed, "raw", nil, 1024))
	disk := call("vdisk_clone", base, vmid)
	for step := 1; step <= 2; step++ {
		access(disk, "write", step)
		call("volume_snapshot", disk, fmt.Sprint("snap", step))
	}
	n = nodes[(seed+1)%3]
	call("volume_snapshot_rollback", disk, "snap1")
	call("volume_resize", disk, 2<<20, 0)
	access(disk, "read", 1)
	if size := call("volume_size_info", disk); err == nil && size != fmt.Sprint(2<<20) {
		return fmt.Errorf("%s has %s bytes", disk, size)
	}
	n = nodes[(seed+2)%3]
	call("vdisk_free", base)
	call("vdisk_free", disk)
	return err
}

func testFiftyAtOnce(t *testing.T, a, b, c pveNode) {
	var all sync.WaitGroup
	errs := make([]error, 50)
	for i := range errs {
		all.Go(func() { errs[i] = lifeCycle([]pveNode{a, b, c}, i) })
	}
	all.Wait()
	check(t, errors.Join(errs...))
}

// testDeaths kills each operation at each of its calls to Lunar, and repeats it on another node.
func testDeaths(t *testing.T, a, b, _ pveNode) {
	const disk, clone, state = "san:vm-120-disk-0", "san:vm-121-disk-0", "san:vm-120-state-s1"
	a.sh("touch /etc/pve/local/offline")
	defer a.sh("rm /etc/pve/local/offline")
	deaths := 0
	for step, before := 1, -1; deaths > before; step++ {
		before = deaths
		twice := func(function string, args ...any) string {
			t.Helper()
			out, err := a.send(storageCall{function, args, step})
			if !errors.Is(err, io.EOF) {
				check(t, err)
				return out
			}
			deaths++
			return b.call(function, args...)
		}
		twice("vdisk_alloc", "san", 120, "raw", nil, 1024)
		twice("vdisk_alloc", "san", 120, "raw", "vm-120-state-s1", 1024)
		twice("activate_volumes", []string{disk})
		b.io(disk, "write -P 1 0 4k")
		twice("volume_snapshot", disk, "s1")
		b.io(disk, "write -P 2 0 4k")
		twice("volume_snapshot", disk, "s2")
		a.call("activate_volumes", []string{disk, state})
		twice("deactivate_volumes", []string{state})
		twice("volume_snapshot_rollback", disk, "s1")
		twice("volume_resize", disk, 2<<20, 0)
		b.io(disk, "read -P 1 0 4k")
		twice("vdisk_clone", disk, 121, "s2")
		twice("volume_snapshot_delete", disk, "s2")
		base := twice("vdisk_create_base", clone)
		b.io(base, "read -P 2 0 4k")
		twice("vdisk_free", disk)
		// A repeated allocation leaves the first one's disk, which Proxmox lists as unused.
		for _, rest := range []string{base, state, "san:vm-120-disk-1", "san:vm-121-disk-1"} {
			b.call("vdisk_free", rest)
		}
		a.wantEmpty()
	}
	t.Logf("%d deaths", deaths)
	if deaths < 40 {
		t.Fatal("the agent has not killed its workers")
	}

	// An import hangs halfway, with its connection open.
	a.sh(`perl -e 'print pack("Q<", 4 << 20), "\5" x (4 << 20)' >stream; mkfifo stalled`)
	stalled, err := a.lab.Start(a.command("bash", "-c", "cd "+a.lab.Dir+
		"; { head -c 2M stream >stalled; touch halfway; } & exec /run/bin/pvesm import "+disk+" raw+size - <>stalled")...)
	check(t, err)
	defer stalled.Kill()
	b.await("test -e halfway")
	b.sh("pvesm import " + disk + " raw+size stream")
	b.io(disk, "read -P 5 0 4M")
	b.call("vdisk_free", disk)
}

func testLunarNodeAway(t *testing.T, a, b, c pveNode) {
	check(t, a.cluster.Nodes[0].StopWithin(2*time.Minute))
	a.api = a.cluster.Nodes[1].API
	check(t, lifeCycle([]pveNode{a, b, c}, 0))
}

func TestPVEDirectory(t *testing.T) {
	needCheckouts(t)
	n := singleNode(t, 1<<30, true).startPVE(1)[0]
	n.follow("reference/files.md", "Directory storage for Proxmox VE", "/ClusterStorage", n.lab.Path("files"))
	const disk = "files:200/vm-200-disk-0.qcow2"
	path := n.call("path", disk)
	n.sh("qemu-io -c 'write -P 1 0 1M' " + path + "; qm rollback 200 fresh; qemu-io -c 'read -P 0 0 1M' " + path)
	_, err := n.api.Image(n.ctx, volume+"/pve/images/200/vm-200-disk-0.qcow2")
	check(t, err)
	n.call("vdisk_free", disk)
}
