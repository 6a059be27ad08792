package main

import (
	"context"
	"os"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"lunar/appliance/test/lab"
)

func startUserMode(ctx context.Context, l *lab.Lab) (*cluster, error) {
	l.PinKernels = true
	// Both clusters get the disks that DRBD needs, which have no write cache.
	started, err := l.Cluster(ctx, lab.ClusterConfig{
		Nodes: 2, Witness: true, Mirror: true, DRBD: true, Size: diskSize,
		Lease: "30s", // the load saturates the machine
	})
	if err != nil {
		return nil, err
	}
	c := &cluster{powerOff: started.Blackout}
	for i, n := range started.Nodes {
		c.servers[i] = server{name: n.Name, disk: n.Disks[0].Path, api: n.API, portal: n.Portal()}
		if err := pinSession(n.Host.Kernel().PID(), i); err != nil {
			return nil, err
		}
	}
	return c, nil
}

// pinSession binds all threads of a session to the i-th processor that this process may use. The lab takes processors
// in turn, so the servers of one cluster might share a processor, and those of the other not.
func pinSession(session, i int) error {
	var allowed, one unix.CPUSet
	if err := unix.SchedGetaffinity(os.Getpid(), &allowed); err != nil {
		return err
	}
	var processors []int
	for n := 0; len(processors) < allowed.Count(); n++ {
		if allowed.IsSet(n) {
			processors = append(processors, n)
		}
	}
	one.Set(processors[i%len(processors)])
	all, err := procfs.AllProcs()
	if err != nil {
		return err
	}
	for _, p := range all {
		if stat, err := p.Stat(); err != nil || stat.Session != session {
			continue
		}
		threads, _ := procfs.AllThreads(p.PID) // it may have exited
		for _, t := range threads {
			_ = unix.SchedSetaffinity(t.PID, &one)
		}
	}
	return nil
}
