package labtest

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"lunar/appliance/test/lab"
	"lunar/internal/eventually"
)

// Await waits until ready returns nil, and ends the test after eventually.Limit. It ends the test at once if
// CheckDaemons fails, if the Load or a watched load has failed, or if the test has reached its time limit.
func (c *Cluster) Await(what string, ready func() error) {
	c.T.Helper()
	c.AwaitWithin(eventually.Limit, what, ready)
}

// AwaitWithin is Await with another limit.
func (c *Cluster) AwaitWithin(limit time.Duration, what string, ready func() error) {
	c.T.Helper()
	if err := c.poll(limit, ready); err != nil {
		c.Fatalf("waiting for %s: %v", what, err)
	}
}

// AwaitClosed is Await for a channel.
func (c *Cluster) AwaitClosed(what string, done <-chan struct{}) {
	c.T.Helper()
	c.Await(what, func() error {
		if !isClosed(done) {
			return errors.New("it has not happened")
		}
		return nil
	})
}

// Watch makes waits fail as soon as failure returns an error. It is for a suite's own load.
func (c *Cluster) Watch(failure func() error) { c.watched = append(c.watched, failure) }

func (c *Cluster) poll(limit time.Duration, ready func() error) error {
	for began := time.Now(); ; time.Sleep(c.PollPause) {
		if err := c.failure(); err != nil {
			return err
		}
		late := time.Since(began) > limit // before the look, so that a stalled test has one more
		err := ready()
		if err == nil {
			return nil
		}
		if late {
			return fmt.Errorf("not ready after %v: %w", limit, err)
		}
	}
}

// failure returns the errors that make further waiting pointless.
func (c *Cluster) failure() error {
	errs := []error{c.CheckDaemons(), c.Ctx.Err()}
	if c.Load != nil {
		errs = append(errs, c.Load.Record.Errors()...)
	}
	for _, failure := range c.watched {
		errs = append(errs, failure())
	}
	return errors.Join(errs...)
}

// CheckDaemons returns an error if a daemon has crashed, or has ended on a node that is not Harmed.
func (c *Cluster) CheckDaemons() error {
	for _, n := range c.Members() {
		if !HasExited(n) {
			continue
		}
		if log := n.Log(); strings.Contains(log, "panic: ") || strings.Contains(log, "fatal error: ") {
			return fmt.Errorf("lunard of %s has crashed", n.Name)
		}
		if !c.Harmed[n] {
			return fmt.Errorf("lunard of the healthy node %s has ended", n.Name)
		}
	}
	return nil
}

// HasExited reports whether a node's daemon has ended.
func HasExited(n *lab.ClusterNode) bool { return isClosed(n.Exited()) }

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
