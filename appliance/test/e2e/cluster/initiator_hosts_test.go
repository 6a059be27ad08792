package cluster

import (
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// initiatorHost is a host whose udevd, iscsid and multipathd lead to the cluster's LUN.
type initiatorHost struct {
	*lab.Host
	cluster *testCluster
	name    string
}

// impatientIscsid makes a silent path fail within seconds.
const impatientIscsid = `node.session.timeo.replacement_timeout = 2
node.conn[0].timeo.noop_out_interval = 2
node.conn[0].timeo.noop_out_timeout = 3`

// mapLink is udev's link to the only map of a host, as a pattern of the shell.
const mapLink = "/dev/disk/by-id/dm-uuid-mpath-*"

// pathLink returns udev's link to the LUN's disk at a portal.
func pathLink(portal string) string {
	return fmt.Sprintf("/dev/disk/by-path/ip-%s-iscsi-%s-lun-0", portal, lab.ClusterTarget)
}

// TestInitiatorHostsOnOwnKernels has a node and two other hosts share the LUN, each by its own initiator.
func TestInitiatorHostsOnOwnKernels(t *testing.T) {
	skipUnlessLong(t)
	ctx, l := labtest.Open(t, 20*time.Minute, "mkfs.xfs")
	l.PinKernels = true
	c, err := l.Cluster(ctx, lab.ClusterConfig{OwnKernels: true, Nodes: 2, Lease: "60s"})
	labtest.Check(t, err)
	labtest.Check(t, c.Serve(ctx, imageSize))
	b := &testCluster{t: t, ctx: ctx, lab: l, Cluster: c}
	hosts := []*initiatorHost{{b.Nodes[0].Host, b, b.Nodes[0].Name}}
	for _, name := range []string{"first", "second"} {
		host, err := b.lab.KernelHost(b.ctx, name, 512, b.Network)
		labtest.Check(t, err)
		hosts = append(hosts, &initiatorHost{host, b, name})
	}
	multipath, err := os.ReadFile("../../../../integrations/csi/multipath.conf")
	labtest.Check(t, err)
	initiator := lab.InitiatorConfig{Iscsid: impatientIscsid, Multipath: string(multipath)}
	for _, h := range hosts {
		labtest.Check(t, h.StartInitiator(b.ctx, initiator))
		h.logIn()
	}
	node, other := hosts[0], hosts[1]
	for _, h := range []*initiatorHost{node, other} {
		own := b.Nodes[0].Portal()
		labtest.Check(t, h.CutPortal(b.ctx, own))
		h.awaitPaths(1)
		hosts[2].await("dd if=%s of=/dev/null count=1 iflag=direct", pathLink(own)) // the cut is this host's alone
		h.writeFor(hosts)
		labtest.Check(t, h.RestorePortal(b.ctx, own))
		h.awaitPaths(2)
	}

	socket, err := other.Forward("/run/name.sock")
	labtest.Check(t, err)
	other.sh("echo kept >%s/file; sync %[1]s/file %[1]s", lab.ScratchDir)
	before := other.serveName(socket)
	other.PowerOff()
	<-before.Exited()
	labtest.Check(t, other.PowerOn(b.ctx))
	other.sh("grep -x kept %s/file; test ! -e %s", lab.ScratchDir, mapLink)
	labtest.Check(t, other.serveName(socket).Stop())
	other.logIn()
	other.writeFor(hosts)
}

func (h *initiatorHost) sh(format string, args ...any) {
	h.cluster.t.Helper()
	_, err := h.Shell(h.cluster.ctx, fmt.Sprintf(format, args...))
	labtest.Check(h.cluster.t, err)
}

func (h *initiatorHost) await(format string, args ...any) {
	h.cluster.t.Helper()
	h.sh("until "+format+"; do ((SECONDS < 120)); sleep 0.5; done", args...)
}

func (h *initiatorHost) awaitPaths(n int) {
	h.cluster.t.Helper()
	h.await(`[ "$(multipathd show paths raw format '%%t %%T' | grep -cx 'active ready')" = %d ]`, n)
}

func (h *initiatorHost) logIn() {
	for _, n := range h.cluster.Nodes {
		h.sh("for step in --op=new --login; do iscsiadm -m node -T %s -p %s $step; done", lab.ClusterTarget, n.Portal())
		h.await("test -b %s", pathLink(n.Portal()))
	}
	h.sh("test $(sort -u /sys/class/iscsi_session/*/initiatorname) = %s", lab.InitiatorPrefix+h.name)
	h.sh("multipath -a /dev/sda; multipathd reconfigure")
	h.await("test -b " + mapLink)
	h.awaitPaths(2)
}

// writeFor writes a block, which each of the readers must see.
func (h *initiatorHost) writeFor(readers []*initiatorHost) {
	block, err := os.CreateTemp(h.cluster.lab.Dir, "block")
	labtest.Check(h.cluster.t, err)
	_, err = block.Write(labtest.RandomBytes(64 << 10))
	labtest.Check(h.cluster.t, err)
	labtest.Check(h.cluster.t, block.Close())
	h.sh("dd if=%s of=$(echo %s) bs=64k oflag=direct conv=nocreat", block.Name(), mapLink)
	for _, r := range readers {
		r.sh("dd if=$(echo %s) bs=64k count=1 iflag=direct | cmp - %s", mapLink, block.Name())
	}
}

// serveName starts a program that tells the host's name, and waits until that arrives by the socket.
func (h *initiatorHost) serveName(socket string) *lab.Process {
	server, err := h.Start(h.cluster.ctx, "perl", "-MIO::Socket::UNIX", "-e",
		`$l = IO::Socket::UNIX->new(Local => "/run/name.sock", Listen => 1);
		while (my $c = $l->accept) { print $c qx(hostname); close $c }`)
	labtest.Check(h.cluster.t, err)
	labtest.Check(h.cluster.t, lab.Poll(time.Minute, func() error {
		conn, err := net.Dial("unix", socket)
		if err != nil {
			return err
		}
		defer conn.Close()
		if name, _ := io.ReadAll(conn); strings.TrimSpace(string(name)) != h.name {
			return fmt.Errorf("%s calls itself %q", h.name, name)
		}
		return nil
	}))
	return server
}
