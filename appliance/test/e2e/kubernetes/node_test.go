package kubernetes

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"lunar/appliance/test/lab"
)

const (
	nodeMiB     = 2048
	podsPerNode = 50 // addresses
)

// testNode is a node of Kubernetes, with a kernel of its own.
type testNode struct {
	host *lab.Host
	c    *testCluster
	name string
}

func (c *testCluster) startNodes() {
	c.first, c.second = &testNode{c: c, name: "first"}, &testNode{c: c, name: "second"}
	script, err := filepath.Abs("node.sh")
	c.must(err)
	c.lab.PinKernels = true
	var starting sync.WaitGroup
	defer starting.Wait()
	errs := make([]error, 2)
	for i, n := range []*testNode{c.first, c.second} {
		n.host, err = c.lab.KernelHost(c.ctx, n.name, nodeMiB, c.network)
		c.must(err)
		c.t.Cleanup(n.host.PowerOff)
		starting.Go(func() { errs[i] = n.start(script, byte(1+i*podsPerNode)) })
	}
	starting.Wait()
	c.must(errors.Join(errs...))
	for _, n := range []*testNode{c.first, c.second} {
		c.kubectl("wait", "--for=create", "node", n.name, waitFlag)
		c.kubectl("wait", "--for=condition=Ready", "node", n.name, waitFlag)
	}
}

// start starts the node's daemons. Its pods get addresses from firstPod on.
func (n *testNode) start(script string, firstPod byte) error {
	c, host := n.c, n.host
	multipath, err := os.ReadFile(driverTree + "/multipath.conf")
	if err != nil {
		return err
	}
	images := c.lab.Path(n.name + "-containerd.ext4")
	if _, err := lab.Run(c.ctx, "cp", filepath.Join(c.programs, "containerd.ext4"), images); err != nil {
		return err
	}
	address := host.Address(c.network).String()
	_, err = host.Run(c.ctx, script, c.programs, address, c.network.Address(firstPod).String(),
		c.network.Address(firstPod+podsPerNode-1).String(), c.network.Subnet.String(), images)
	if err != nil {
		return err
	}
	if err := host.StartInitiator(c.ctx, lab.InitiatorConfig{Multipath: string(multipath)}); err != nil {
		return err
	}
	if _, err := host.Start(c.ctx, "containerd"); err != nil {
		return err
	}
	_, err = host.Shell(c.ctx, "until [ -S /run/containerd/containerd.sock ]; do sleep 1; done")
	if err != nil {
		return err
	}
	return errorOf(host.Start(c.ctx, c.program("kubelet"), "--config=/etc/kubernetes/kubelet.yaml",
		"--kubeconfig="+c.kubeconfig(n.name), "--node-ip="+address, "--housekeeping-interval=1h"))
}

// sh runs a script of bash on the node, up to its first failure.
func (n *testNode) sh(script string) string {
	n.c.t.Helper()
	out, err := n.host.Shell(n.c.ctx, script)
	n.c.must(err)
	return strings.TrimSpace(out)
}

// expect fails unless a script prints want.
func (n *testNode) expect(script string, want any) error {
	out, err := n.host.Shell(n.c.ctx, "shopt -s nullglob; "+script)
	if out = strings.TrimSpace(out); err == nil && out != fmt.Sprint(want) {
		err = fmt.Errorf("on %s, %s prints %q, want %q", n.name, script, out, fmt.Sprint(want))
	}
	return err
}

// await waits until a script prints want.
func (n *testNode) await(script string, want any) {
	n.c.t.Helper()
	n.c.await("a node", func() error { return n.expect(script, want) })
}

// Scripts that count on a node.
const (
	countPaths     = `dmsetup status | grep -oE ':[0-9]+ A ' | wc -l` // those that work
	countPublished = `grep -c '/pods/.*/kubernetes.io~csi/' /proc/mounts || true`
)

// checkClean fails if the node has a session, a disk, a map, a mount or a record of a volume.
func (n *testNode) checkClean() error {
	return n.expect(`echo /sys/class/iscsi_session/* /sys/block/{sd,dm-}* \
			/{etc,var/lib}/iscsi/{nodes,ifaces}/* /run/lock/iscsi/*.write /var/lib/kubelet/plugins/csi.lunar/volumes/*
		grep -hsE 'kubernetes.io.csi|^/3' /proc/mounts /etc/multipath/wwids \
			/sys/block/loop*/loop/backing_file || true`, "")
}
