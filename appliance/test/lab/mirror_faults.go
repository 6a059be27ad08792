package lab

import (
	"context"
	"fmt"
	"syscall"

	"lunar/datapath/gate/gateproc"
)

// portFilter drops the packets of some TCP ports in the bridges around a node's kernel.
const portFilter = `table bridge %s {
	chain cut {
		type filter hook forward priority 0
		tcp dport { %[2]s } drop
		tcp sport { %[2]s } drop
	}
}
`

func (n *ClusterNode) cutPorts(ctx context.Context, table, ports string) error {
	_, err := RunInput(ctx, fmt.Sprintf(portFilter, table, ports), n.Host.command("nft", "-f", "-")...)
	return err
}

func (n *ClusterNode) restorePorts(ctx context.Context, table string) error {
	_, err := Run(ctx, n.Host.command("nft", "delete", "table", "bridge", table)...)
	return err
}

// CutMirrorLink silently loses the node's mirror traffic on all networks, and nothing else. It lasts across boots.
func (n *ClusterNode) CutMirrorLink(ctx context.Context) error {
	const drbdPorts = "7800-7899"
	return n.cutPorts(ctx, "mirror", fmt.Sprintf("%d, %s", gateproc.Port, drbdPorts))
}

// RestoreMirrorLink undoes CutMirrorLink.
func (n *ClusterNode) RestoreMirrorLink(ctx context.Context) error {
	return n.restorePorts(ctx, "mirror")
}

// CutDatabase silently loses the node's traffic with the cluster database, and nothing else. It needs OwnKernels.
func (n *ClusterNode) CutDatabase(ctx context.Context) error {
	const etcdPorts = "2379, 2380"
	return n.cutPorts(ctx, "database", etcdPorts)
}

// ReconnectDatabase undoes CutDatabase.
func (n *ClusterNode) ReconnectDatabase(ctx context.Context) error {
	return n.restorePorts(ctx, "database")
}

// GatePID returns the ID that the node's gate process has in its kernel.
func (n *ClusterNode) GatePID() (int, error) {
	found := n.Host.daemonChildren(true)
	if len(found) != 1 {
		return 0, fmt.Errorf("node %s has the gate processes %v", n.Name, found)
	}
	return found[0], nil
}

// SignalGates sends a signal to the node's gate process.
func (n *ClusterNode) SignalGates(s syscall.Signal) error {
	pid, err := n.GatePID()
	if err != nil {
		return err
	}
	return n.Host.signalInKernel(pid, s)
}
