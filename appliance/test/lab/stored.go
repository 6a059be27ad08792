package lab

import (
	"context"
	"os"
)

// This file lets a test save what a stopped cluster has stored, and give it to a later cluster.

// FirstFixedSubnet is the lowest ClusterConfig.FixedSubnet. Other networks never take these subnets.
const FirstFixedSubnet = maxNetworks

func (l *Lab) firstNetwork(ctx context.Context, c *ClusterConfig) (*Network, error) {
	if c.FixedSubnet != 0 {
		return l.networkAmong(ctx, c.Family, c.FixedSubnet, 1)
	}
	return l.NetworkOf(ctx, c.Family)
}

// DiskFiles returns the files behind the node's local disks, by names that are the same in every cluster. The first
// node also returns the files of the first two LUNs.
func (n *ClusterNode) DiskFiles() map[string]*os.File {
	files := map[string]*os.File{}
	for _, d := range n.Disks {
		files[n.Name+"-"+d.Path[len("/dev/"):]] = d.File
	}
	for name, file := range map[string]*os.File{"lun": n.cluster.lun, "other-lun": n.cluster.other.file} {
		if n.Name == "n1" && file != nil {
			files[name] = file
		}
	}
	return files
}

// SaveState copies the state folder of a stopped daemon into a folder below the lab's folder.
func (n *ClusterNode) SaveState(ctx context.Context, folder string) error {
	_, err := n.Run(ctx, "cp", "-aT", "--sparse=always", n.stateFolder(), folder)
	return err
}

// LoadState fills the state folder from a folder below the lab's folder. It is for ClusterConfig.BeforeStart.
func (n *ClusterNode) LoadState(ctx context.Context, folder string) error {
	if n.Host.hasKernel() {
		if err := n.Host.PowerOn(ctx); err != nil {
			return err
		}
	}
	_, err := n.Run(ctx, "cp", "-aT", "--sparse=always", folder, n.stateFolder())
	return err
}

func (n *ClusterNode) stateFolder() string {
	if n.Host.hasKernel() {
		return stateDir
	}
	return n.cluster.lab.Path(n.Name + "-state")
}
