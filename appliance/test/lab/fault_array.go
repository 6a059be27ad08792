package lab

import (
	"errors"

	"lunar/appliance/test/lab/vdisk"
)

// This file injects faults into the array, which hit the paths of all nodes to the LUN.

// PausePath holds all I/O on the node's path to the LUN back until ResumePath. It needs OwnKernels.
func (n *ClusterNode) PausePath() error {
	n.cluster.lab.onClose(func() error { _ = n.ResumePath(); return nil }) // so that its daemon can stop
	return n.onDisk(func(d *vdisk.Disk) { d.Pause(true) })
}

// ResumePath undoes PausePath.
func (n *ClusterNode) ResumePath() error { return n.onDisk(func(d *vdisk.Disk) { d.Pause(false) }) }

// PauseArray makes the LUN stop answering, as during a controller failover. It needs OwnKernels.
func (c *Cluster) PauseArray() error { return c.onAllNodes((*ClusterNode).PausePath) }

// ResumeArray undoes PauseArray. The I/O that was held back is then executed.
func (c *Cluster) ResumeArray() error { return c.onAllNodes((*ClusterNode).ResumePath) }

// CutArray makes all I/O to the LUN fail, as multipath does without queueing when its last path is gone.
func (c *Cluster) CutArray() error { return c.onAllNodes((*ClusterNode).CutPath) }

// RestoreArray undoes CutArray.
func (c *Cluster) RestoreArray() error { return c.onAllNodes((*ClusterNode).RestorePath) }

func (c *Cluster) onAllNodes(do func(*ClusterNode) error) (err error) {
	for _, n := range c.Nodes {
		err = errors.Join(err, do(n))
	}
	return err
}
