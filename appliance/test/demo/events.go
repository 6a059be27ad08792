package main

import (
	"context"
	"fmt"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/load"
)

// demoEvent is a move or a fault, with the longest stall that it may cause.
type demoEvent struct {
	name string
	// do triggers the event. It returns the affected node, if any, and a summary of the result.
	do func(context.Context) (*lab.ClusterNode, string, error)
	// undo brings the node back.
	undo func(context.Context, *lab.ClusterNode) error
	// bar bounds each command.
	bar time.Duration
}

// The bars, for nodes whose system calls are slow: `make suite NAME=cluster` has the tight ones. The lateness
// of this machine's timers is added once for each process or thread that a command passes through.
const (
	moveBar        = 3 * time.Second
	takeoverBar    = 3 * time.Second // after the lease's end
	schedulingHops = 4
)

func powerOn(ctx context.Context, n *lab.ClusterNode) error { return n.PowerOn(ctx) }

func (s *clusterDemo) events() []demoEvent {
	nothing := func(context.Context, *lab.ClusterNode) error { return nil }
	failoverBar := s.lease + takeoverBar
	return []demoEvent{
		{"nothing", s.idle, nothing, moveBar},
		{"volume move", s.move, nothing, moveBar},
		{"coordinator: kill -9", s.kill, func(ctx context.Context, n *lab.ClusterNode) error { return n.Restart(ctx) }, failoverBar},
		{"coordinator: SIGSTOP", s.freeze, s.thaw, failoverBar},
		{"disk path cut", s.cutPath, s.restorePath, failoverBar},
		{"coordinator: disk path cut", s.cutCoordinatorPath, s.restorePath, failoverBar},
		{"coordinator: network cut", s.cutNetwork, s.restoreNetwork, failoverBar},
		{"coordinator: machine off", s.powerOff, powerOn, failoverBar},
		{"… and database leader", s.powerOffLeader, powerOn, failoverBar},
	}
}

// runEvent triggers the event, prints its line, and records the bars that it has exceeded.
func (s *clusterDemo) runEvent(ctx context.Context, a demoEvent) error {
	s.ioLoad.FailBack()
	time.Sleep(time.Second)
	from := time.Now()
	about, followed, err := a.do(ctx)
	if err != nil {
		return err
	}
	time.Sleep(time.Second)
	others := func(path string) bool { return about == nil || path != about.Name }
	to, record := time.Now(), s.ioLoad.Record
	longest := func(k load.OperationKind) time.Duration { return record.Longest(k, from, to, others).Took }
	late := record.Longest(load.TimerLag, from, to, nil).Took
	fmt.Printf("  %-26s %-22s %9s %11s %10s %9s\n", a.name, followed, ms(longest(load.Direct)),
		ms(longest(load.Redirected)), ms(longest(load.Metadata)), ms(late))
	for _, kind := range []load.OperationKind{load.Direct, load.Redirected} {
		if took, limit := longest(kind), a.bar+schedulingHops*late; took > limit {
			s.failed = append(s.failed, fmt.Errorf("%s: a %s operation took %v, more than %v", a.name, kind, took, limit))
		}
	}
	if about == nil {
		return nil
	}
	back := time.Now()
	if err := a.undo(ctx, about); err != nil {
		return err
	}
	if s.faulted != nil {
		s.faultCounts[s.faulted].Add(1)
		s.faulted = nil
	}
	fmt.Printf("  %-26s %s after %s\n", "", about.Name+" is whole again", ms(time.Since(back)))
	return s.awaitPending(about.Name)
}

// settleLimit bounds the wait for commands that were sent to a failed node.
const settleLimit = 30 * time.Second

// awaitPending waits for the commands in flight on a path. TCP retransmits late after a network
// outage, and that delay must not count against the next event.
func (s *clusterDemo) awaitPending(path string) error {
	now := time.Now()
	return lab.Poll(settleLimit, func() error {
		if s.ioLoad.Record.Pending(path, now) {
			return fmt.Errorf("a command to %s has not ended", path)
		}
		return nil
	})
}

func ms(d time.Duration) string { return fmt.Sprintf("%d ms", d.Milliseconds()) }

func (s *clusterDemo) idle(context.Context) (*lab.ClusterNode, string, error) { return nil, "–", nil }

func (s *clusterDemo) move(ctx context.Context) (*lab.ClusterNode, string, error) {
	now, err := s.cluster.Coordinator(ctx)
	if err != nil {
		return nil, "", err
	}
	to := s.cluster.Others(now)[0]
	began := time.Now()
	err = s.cluster.Move(ctx, to)
	return nil, fmt.Sprintf("%s → %s in %s", now.Name, to.Name, ms(time.Since(began))), err
}

// failCoordinator injects a fault into the coordinator and waits for its successor.
func (s *clusterDemo) failCoordinator(ctx context.Context, inject func(*lab.ClusterNode) error) (*lab.ClusterNode, string, error) {
	old, err := s.cluster.Coordinator(ctx)
	if err != nil {
		return nil, "", err
	}
	s.faultCounts[old].Add(1)
	s.faulted = old
	began := time.Now()
	if err := inject(old); err != nil {
		return old, "", err
	}
	others := &lab.Cluster{Nodes: s.cluster.Others(old)}
	var next *lab.ClusterNode
	err = lab.Poll(20*time.Second, func() (err error) {
		if next, err = others.Coordinator(ctx); err == nil && next == old {
			err = fmt.Errorf("%s still coordinates", old.Name)
		}
		return err
	})
	if err != nil {
		return old, "", err
	}
	return old, fmt.Sprintf("%s → %s in %s", old.Name, next.Name, ms(time.Since(began))), nil
}

func (s *clusterDemo) kill(ctx context.Context) (*lab.ClusterNode, string, error) {
	return s.failCoordinator(ctx, func(n *lab.ClusterNode) error { n.Kill(); return nil })
}

func (s *clusterDemo) freeze(ctx context.Context) (*lab.ClusterNode, string, error) {
	return s.failCoordinator(ctx, func(n *lab.ClusterNode) error { return n.Freeze(ctx) })
}

func (s *clusterDemo) thaw(ctx context.Context, n *lab.ClusterNode) error {
	n.Thaw()
	return n.RestartIfExited(ctx, exitWait)
}

func (s *clusterDemo) powerOff(ctx context.Context) (*lab.ClusterNode, string, error) {
	return s.failCoordinator(ctx, func(n *lab.ClusterNode) error { return n.PowerOff(ctx) })
}

// powerOffLeader powers off a node that is both coordinator and database leader.
func (s *clusterDemo) powerOffLeader(ctx context.Context) (*lab.ClusterNode, string, error) {
	if _, err := s.cluster.MoveToLeader(ctx); err != nil {
		return nil, "", err
	}
	time.Sleep(time.Second)
	return s.powerOff(ctx)
}

// exitWait is how long to wait for a daemon that may exit after losing its membership.
const exitWait = 2 * time.Second

const stateLimit = 10 * time.Second

func (s *clusterDemo) cutPath(ctx context.Context) (*lab.ClusterNode, string, error) {
	coordinator, err := s.cluster.Coordinator(ctx)
	if err != nil {
		return nil, "", err
	}
	n := s.cluster.Others(coordinator)[0]
	began := time.Now()
	if err := n.CutPath(); err != nil {
		return n, "", err
	}
	if err := n.AwaitState(ctx, api.Redirected, stateLimit); err != nil {
		return n, "", err
	}
	return n, fmt.Sprintf("%s redirected in %s", n.Name, ms(time.Since(began))), nil
}

func (s *clusterDemo) cutCoordinatorPath(ctx context.Context) (*lab.ClusterNode, string, error) {
	return s.failCoordinator(ctx, (*lab.ClusterNode).CutPath)
}

func (s *clusterDemo) restorePath(ctx context.Context, n *lab.ClusterNode) error {
	if err := n.RestorePath(); err != nil {
		return err
	}
	return n.AwaitState(ctx, api.Direct, stateLimit)
}

func (s *clusterDemo) cutNetwork(ctx context.Context) (*lab.ClusterNode, string, error) {
	return s.failCoordinator(ctx, func(n *lab.ClusterNode) error { return n.CutNetwork(ctx) })
}

func (s *clusterDemo) restoreNetwork(ctx context.Context, n *lab.ClusterNode) error {
	if err := n.RestoreNetwork(ctx); err != nil {
		return err
	}
	if err := n.RestartIfExited(ctx, exitWait); err != nil {
		return err
	}
	return n.AwaitState(ctx, api.Direct, stateLimit)
}
