package main

import (
	"context"
	"fmt"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
)

// This file has the parts of the demo that differ for a mirrored volume.

const (
	mirrorDiskSize = 1 << 30
	resyncLimit    = 2 * time.Minute
)

// startMirror creates the volume with the command that a user would type.
func (s *clusterDemo) startMirror(ctx context.Context, l *lab.Lab) (err error) {
	fmt.Println("Two servers and a witness, each with a kernel of its own (user-mode Linux). " +
		"The servers have a local disk each …")
	l.PinKernels = true
	s.cluster, err = l.Cluster(ctx, lab.ClusterConfig{
		Mirror: true, Nodes: 2, Witness: true, Front: true, Size: mirrorDiskSize, Lease: s.lease.String(),
	})
	if err != nil {
		return err
	}
	add := "volume add"
	for _, d := range s.cluster.Copies {
		add += " " + d.Node.Name + ":" + d.Path
	}
	add += " --name " + lab.ClusterVolume + " --format xfs"
	fmt.Printf("\n  lunarctl %s\n\n", add)
	if err := s.cluster.Nodes[0].Script(ctx, add); err != nil {
		return err
	}
	if err := s.cluster.Export(ctx, lab.ClusterImage, lab.ClusterTarget, imageSize); err != nil {
		return err
	}
	if err := s.cluster.AwaitCurrent(ctx, resyncLimit); err != nil {
		return err
	}
	out, err := s.cluster.Nodes[0].Ctl(ctx, "volume", "show", lab.ClusterVolume)
	if err != nil {
		return err
	}
	fmt.Println(indent(out))
	return s.checkSameLUN(ctx)
}

func (s *clusterDemo) mirrorEvents() []demoEvent {
	nothing := func(context.Context, *lab.ClusterNode) error { return nil }
	failoverBar := s.lease + takeoverBar
	return []demoEvent{
		{"nothing", s.idle, nothing, moveBar},
		{"volume move", s.move, nothing, moveBar},
		{"coordinator: kill -9", s.kill, s.resynced(restart), failoverBar},
		{"mirror link cut", s.loseCopy(cutMirrorLink), s.resynced(restoreMirrorLink), failoverBar},
		{"other copy: disk fails", s.loseCopy(failDisk), s.resynced(restoreDisk), failoverBar},
		{"other copy: machine off", s.loseCopy(switchOff), s.resynced(powerOn), failoverBar},
		{"coordinator: disk fails", s.cutCoordinatorPath, s.resynced(restoreDisk), failoverBar},
		{"coordinator: network cut", s.cutNetwork, s.resynced(reconnect), failoverBar},
		{"coordinator: machine off", s.powerOff, s.resynced(powerOn), failoverBar},
	}
}

// nodeAction begins or ends a fault.
type nodeAction = func(context.Context, *lab.ClusterNode) error

func cutMirrorLink(ctx context.Context, n *lab.ClusterNode) error { return n.CutMirrorLink(ctx) }
func restoreMirrorLink(ctx context.Context, n *lab.ClusterNode) error {
	return n.RestoreMirrorLink(ctx)
}
func switchOff(ctx context.Context, n *lab.ClusterNode) error { return n.PowerOff(ctx) }
func restart(ctx context.Context, n *lab.ClusterNode) error   { return n.Restart(ctx) }
func failDisk(_ context.Context, n *lab.ClusterNode) error    { return n.CutPath() }
func restoreDisk(_ context.Context, n *lab.ClusterNode) error { return n.RestorePath() }

func reconnect(ctx context.Context, n *lab.ClusterNode) error {
	if err := n.Reconnect(ctx); err != nil {
		return err
	}
	return n.RestartIfExited(ctx, exitWait)
}

// resynced makes undo wait for two current copies.
func (s *clusterDemo) resynced(undo nodeAction) nodeAction {
	return func(ctx context.Context, n *lab.ClusterNode) error {
		if err := undo(ctx, n); err != nil {
			return err
		}
		return s.cluster.AwaitCurrent(ctx, resyncLimit)
	}
}

// loseCopy returns an event that hits the secondary, and waits until the coordinator goes on alone.
func (s *clusterDemo) loseCopy(inject nodeAction) func(context.Context) (*lab.ClusterNode, string, error) {
	return func(ctx context.Context) (*lab.ClusterNode, string, error) {
		primary, err := s.cluster.Coordinator(ctx)
		if err != nil {
			return nil, "", err
		}
		n := s.cluster.Others(primary)[0]
		s.faultCounts[n].Add(1)
		s.faulted = n
		began := time.Now()
		if err := inject(ctx, n); err != nil {
			return n, "", err
		}
		err = lab.Poll(stateLimit, func() error {
			time.Sleep(pace)
			c, err := primary.Copy(ctx, n)
			if err == nil && (c.Complete || c.State == api.CopyCurrent) {
				err = fmt.Errorf("the copy on %s is still current", n.Name)
			}
			return err
		})
		return n, fmt.Sprintf("%s alone in %s", primary.Name, ms(time.Since(began))), err
	}
}
