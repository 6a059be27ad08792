package outages

import (
	"fmt"
	"net"
	"strconv"
	"strings"
	"syscall"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

const roomArrayTarget = "iqn.2026-01.lunar.test:array"

// roomArray is an iSCSI array with two portals: a standalone lunard on the hosts' network.
type roomArray struct {
	*lab.Lunard
	portals []string // where the nodes log in
}

// roomLogIn limits multipath's queueing as the bootable image does, and logs in to each portal as soon as the array
// answers.
const roomLogIn = `echo 150 >/sys/module/dm_multipath/parameters/queue_if_no_path_timeout_secs
for portal in "$2" "$3"; do
	iscsiadm -m node -T "$1" -p "$portal" -o new
	setsid -f sh -c "until iscsiadm -m node -T $1 -p $portal --login; do sleep 1; done" >/dev/null 2>&1
done`

func (r *room) startArray(reservations bool) {
	host, err := r.lab.Host(r.ctx, "array")
	labtest.Check(r.t, err)
	address, err := host.Join(r.ctx, r.Front, 100)
	labtest.Check(r.t, err)
	disk, err := r.lab.Loop("array", 4<<30)
	labtest.Check(r.t, err)
	array, err := r.lab.Lunard(r.ctx, lab.Config{Name: "array", Host: host, Address: address.String(), Portals: 2})
	labtest.Check(r.t, err)
	r.array = &roomArray{Lunard: array}
	r.t.Cleanup(func() { array.Signal(syscall.SIGCONT) })
	lines := []string{"volume add " + disk.Path + " --name Pool --format xfs",
		"target create --allow all " + roomArrayTarget}
	for i := range roomVolumes {
		lines = append(lines, fmt.Sprintf("image create Pool/%d.img --size 320MiB", i),
			fmt.Sprintf("target map %s Pool/%d.img --lun %[2]d", roomArrayTarget, i))
	}
	labtest.Check(r.t, array.Script(r.ctx, lines...))
	for _, port := range array.Ports {
		portal := net.JoinHostPort(array.Address, strconv.Itoa(port))
		if !reservations {
			portal = r.withoutReservations(portal)
		}
		r.array.portals = append(r.array.portals, portal)
	}
	initiator := lab.InitiatorConfig{
		Multipath: productFile(r.t, "images/root/etc/multipath.conf"),
		Iscsid:    "node.session.initial_login_retry_max = 1\nnode.conn[0].timeo.login_timeout = 2",
	}
	r.onAll(func(n *lab.ClusterNode) error {
		if err := n.Host.StartInitiator(r.ctx, initiator); err != nil {
			return err
		}
		return n.Host.AtBoot(r.ctx, roomLogIn, roomArrayTarget, r.array.portals[0], r.array.portals[1])
	})
	for _, n := range r.Nodes {
		r.awaitPaths(n)
	}
}

func (a *roomArray) running() bool {
	select {
	case <-a.Exited():
		return false
	default:
		return true
	}
}

// restartArray returns when the running nodes have their paths, as any host of the bare array would need them.
func (r *room) restartArray() {
	labtest.Check(r.t, r.array.Start(r.ctx))
	for _, n := range r.Nodes {
		if !n.Host.Kernel().Off() {
			r.awaitPaths(n)
		}
	}
}

func (r *room) awaitPaths(n *lab.ClusterNode) {
	for i := range roomVolumes {
		r.arrayDisk(n, i)
	}
	_, err := n.Run(r.ctx, "udevadm", "settle")
	labtest.Check(r.t, err)
}

// arrayDisk returns a node's multipath map of a LUN, once it has both paths.
func (r *room) arrayDisk(n *lab.ClusterNode, lun int) (path string) {
	labtest.Check(r.t, lab.Poll(time.Minute, func() error {
		out, err := n.Host.Shell(r.ctx, `ls /sys/class/scsi_device/*:"$1"/device/block/*/holders | grep ^dm-`, strconv.Itoa(lun))
		maps := strings.Fields(out)
		if err != nil || len(maps) != 2 {
			time.Sleep(500 * time.Millisecond)
			return fmt.Errorf("LUN %d on %s has the maps %q: %w", lun, n.Name, maps, err)
		}
		path = "/dev/" + maps[0]
		return nil
	}))
	return path
}
