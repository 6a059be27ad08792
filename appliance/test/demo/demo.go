package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/load"
)

// clusterDemo is the cluster and its load during one run.
type clusterDemo struct {
	lease       time.Duration
	mirror      bool
	cluster     *lab.Cluster
	ioLoad      *load.ClusterLoad
	failed      []error
	faulted     *lab.ClusterNode
	faultCounts map[*lab.ClusterNode]*atomic.Int64 // see load.APIEndpoint
}

const (
	imageSize = 256 << 20
	pace      = 50 * time.Millisecond // before each command, so that the load leaves the nodes processor time
)

func (s *clusterDemo) start(ctx context.Context, l *lab.Lab) (err error) {
	if s.mirror {
		return s.startMirror(ctx, l)
	}
	fmt.Println("Three nodes, each with a kernel of its own (user-mode Linux) and its own path to one shared LUN …")
	if s.cluster, err = l.Cluster(ctx, lab.ClusterConfig{OwnKernels: true, Lease: s.lease.String()}); err != nil {
		return err
	}
	if err := s.cluster.Serve(ctx, imageSize); err != nil {
		return err
	}
	out, err := s.cluster.Nodes[0].Ctl(ctx, "cluster", "status")
	if err != nil {
		return err
	}
	fmt.Println(indent(out))
	return s.checkSameLUN(ctx)
}

// checkSameLUN shows that every node serves the same LUN.
func (s *clusterDemo) checkSameLUN(ctx context.Context) error {
	var identities []string
	for _, n := range s.cluster.Nodes {
		out, err := lab.Run(ctx, "iscsi-inq", "-e", "1", "-c", "128", n.URL(lab.ClusterTarget))
		if err != nil {
			return err
		}
		identities = append(identities, strings.TrimSpace(out))
		fmt.Printf("  %s  %s\n", n.Name, n.URL(lab.ClusterTarget))
	}
	if slices.Min(identities) != slices.Max(identities) {
		return fmt.Errorf("the nodes' LUNs have other serial numbers: %q", identities)
	}
	fmt.Printf("  the same LUN at each: %s\n\n", identities[0])
	return nil
}

func indent(text string) string {
	return "  " + strings.ReplaceAll(strings.TrimSpace(text), "\n", "\n  ") + "\n"
}

// run triggers all events under load and then verifies the data.
func (s *clusterDemo) run(ctx context.Context) error {
	var err error
	if s.ioLoad, err = load.StartPacedClusterLoad(ctx, s.cluster, pace); err != nil {
		return err
	}
	defer s.ioLoad.Abandon()
	events := s.events()
	if s.mirror {
		events = s.mirrorEvents()
	} else if err := s.showDirectIO(ctx); err != nil {
		return err
	}
	s.ioLoad.Go(ctx, s.metadataLoad().Run)
	fmt.Println("Initiators write and check 4 KiB blocks through all nodes, over written and unwritten space, while images are made,")
	fmt.Println("cloned, resized and deleted. Longest time of one command at the initiators of the nodes that were not touched:")
	fmt.Println()
	fmt.Printf("  %-26s %-22s %9s %11s %10s %9s\n", "EVENT", "WHAT FOLLOWED", "OVERWRITE", "FIRST WRITE", "METADATA", "MACHINE")
	for _, a := range events {
		if err := s.runEvent(ctx, a); err != nil {
			return fmt.Errorf("%s: %w", a.name, err)
		}
	}
	return s.verify(ctx)
}

// showDirectIO prints each node's counters after some load, and fails unless most of its writes were
// direct.
func (s *clusterDemo) showDirectIO(ctx context.Context) error {
	const loadTime = 5 * time.Second
	time.Sleep(loadTime)
	coordinator, err := s.cluster.Coordinator(ctx)
	if err != nil {
		return err
	}
	fmt.Printf("Only %s has the file system mounted, yet each node reads and overwrites the disk's sectors itself.\n"+
		"What needs the file system, such as a first write into a hole, is redirected to %[1]s:\n\n", coordinator.Name)
	const row = "  %-5v %13v %14v %17v %18v\n"
	fmt.Printf(row, "NODE", "DIRECT READS", "DIRECT WRITES", "REDIRECTED READS", "REDIRECTED WRITES")
	for _, n := range s.cluster.Nodes {
		c, err := n.IOCounters(ctx)
		if err != nil {
			return err
		}
		fmt.Printf(row, n.Name, c.DirectReads, c.DirectWrites, c.RedirectedReads, c.RedirectedWrites)
		if c.DirectWrites <= c.RedirectedWrites {
			return fmt.Errorf("most writes of %s were not direct", n.Name)
		}
	}
	fmt.Println()
	return nil
}

// verify checks all acknowledged writes and the file system.
func (s *clusterDemo) verify(ctx context.Context) error {
	s.ioLoad.Finish(ctx)
	fmt.Printf("\n%s\n", s.ioLoad)
	out, err := s.cluster.Nodes[0].Ctl(ctx, "volume", "show", lab.ClusterVolume)
	if err != nil {
		return err
	}
	fmt.Println(indent(out))
	if err := s.cluster.Eject(ctx); err != nil {
		return err
	}
	if err := errors.Join(s.cluster.Stop(), s.cluster.CheckFileSystem(ctx)); err != nil {
		return err
	}
	fmt.Println("xfs_repair -n: clean")
	if s.mirror {
		fmt.Println("the two copies are equal, byte for byte")
	}
	return errors.Join(append(s.failed, s.ioLoad.Record.Errors()...)...)
}

// metadataLoad returns a load that changes images through all nodes.
func (s *clusterDemo) metadataLoad() *load.MetadataLoad {
	var endpoints []load.APIEndpoint
	s.faultCounts = map[*lab.ClusterNode]*atomic.Int64{}
	for _, n := range s.cluster.Nodes {
		s.faultCounts[n] = new(atomic.Int64)
		endpoints = append(endpoints, load.APIEndpoint{Name: n.Name, Client: n.API, FaultCount: s.faultCounts[n]})
	}
	changes := load.NewMetadataLoad(s.ioLoad.Record, lab.ClusterVolume, 1, endpoints...)
	changes.Pace = 4 * pace
	return changes
}
