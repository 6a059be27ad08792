package model

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/datapath/volume"
)

// node is a node with what the test knows of its health.
type node struct {
	*lab.ClusterNode
	portal  string
	out     atomic.Bool  // a fault keeps it from serving
	outages atomic.Int64 // faults that may have ended its sessions
	// lastDiskError is when a single request last failed on this node or on the coordinator, in Unix nanoseconds.
	lastDiskError atomic.Int64

	// The rest belongs to the goroutine that injects the faults.
	harmed      bool   // since incarnation was noted: it may be fenced, and its daemon may be killed
	incarnation uint64 // of its session with the cluster
	counted     lab.IOCounters
	coordinated bool // when counted was noted
}

func (r *modelRun) nodesUp() []*node {
	return slices.DeleteFunc(slices.Clone(r.nodes), func(n *node) bool { return n.out.Load() })
}

// writeFile writes text at a byte offset of an image, through the node's /ClusterStorage.
func (w *worker) writeFile(n *node, name string, offset int64, text string) error {
	const script = `printf %s "$1" | dd of="$0" seek=$2 bs=4096 oflag=seek_bytes conv=notrunc,nocreat status=none`
	ctx, cancel := context.WithTimeout(w.ctx, orderLimit)
	defer cancel()
	path := filepath.Join(w.lab.Path(namespace), fullName(name))
	if _, err := n.Run(ctx, "sh", "-c", script, path, text, fmt.Sprint(offset)); err != nil {
		return fmt.Errorf("%w: %w", errFileAccess, err)
	}
	return nil
}

// copyFile copies sectors between two images with copy_file_range(2), through the node's /ClusterStorage.
func (w *worker) copyFile(n *node, source *image, from sectorRange, im *image, to sectorRange) error {
	// xfs_io reports a failed copy only by a message.
	const script = `message=$(xfs_io -c "$1" "$0" 2>&1) && [ -z "$message" ] || { echo "$message" >&2; exit 1; }`
	ctx, cancel := context.WithTimeout(w.ctx, orderLimit)
	defer cancel()
	path := func(im *image) string { return filepath.Join(w.lab.Path(namespace), fullName(im.name)) }
	order := fmt.Sprintf("copy_range -s %d -d %d -l %d %s", from.offset(), to.offset(), from.bytes(), path(source))
	if _, err := n.Run(ctx, "sh", "-c", script, path(im), order); err != nil {
		return fmt.Errorf("%w: %w", errFileAccess, err)
	}
	return nil
}

func (n *node) hasExited() bool {
	select {
	case <-n.Exited():
		return true
	default:
		return false
	}
}

// checkDaemons fails if a daemon has crashed, or has ended without a fault that explains it.
func (r *modelRun) checkDaemons() error {
	const shown = 8 << 10 // bytes of the log
	for _, n := range r.nodes {
		if !n.hasExited() {
			continue
		}
		log := n.Log()
		if at := max(strings.Index(log, "panic: "), strings.Index(log, "fatal error: ")); at >= 0 {
			return fmt.Errorf("lunard of %s has crashed:\n%s", n.Name, log[max(0, at-shown/2):min(len(log), at+shown)])
		}
		if !n.harmed {
			return fmt.Errorf("lunard of the healthy node %s has ended:\n%s", n.Name, log[max(0, len(log)-shown):])
		}
	}
	return nil
}

// pass lets time pass, and watches the daemons.
func (r *modelRun) pass(d time.Duration) error {
	for until := time.Now().Add(d); time.Now().Before(until) && r.ctx.Err() == nil; {
		r.sleep(min(time.Until(until), retryPause))
		if err := r.checkDaemons(); err != nil {
			return err
		}
	}
	return context.Cause(r.ctx)
}

// queryLimit bounds a question about the state of the cluster.
const queryLimit = 10 * time.Second

// awaitWhole starts the daemons that a fault has ended, as their service manager would, and waits
// until all nodes vote and serve.
func (r *modelRun) awaitWhole() error {
	return r.insist("wait for all nodes", func() error {
		if err := r.checkDaemons(); err != nil {
			return err
		}
		for _, n := range r.nodes {
			if n.hasExited() {
				n.counted = lab.IOCounters{}
				if err := n.Start(r.ctx); err != nil { // the next try tells a crash from a lost lease
					return fmt.Errorf("%w: %w", errSkipped, err)
				}
			}
		}
		for _, n := range r.nodes {
			if err := r.serves(n); err != nil {
				return fmt.Errorf("%w: node %s: %w", errSkipped, n.Name, err)
			}
		}
		return nil
	})
}

func (r *modelRun) serves(n *node) error {
	ctx, cancel := context.WithTimeout(r.ctx, queryLimit)
	defer cancel()
	c, err := n.API.Cluster(ctx)
	if err != nil {
		return err
	}
	absent := func(o api.Node) bool { return !o.Present }
	if c.Voters < len(r.nodes) || c.Living < c.Voters || slices.ContainsFunc(c.Nodes, absent) {
		return fmt.Errorf("%+v", c)
	}
	if r.mirrored {
		return r.servesMirror(ctx, n)
	}
	for _, name := range r.volumes {
		state, reason, err := n.StateOf(ctx, name)
		if err != nil {
			return err
		}
		shares := r.sharedKernel && reason == volume.IncompatibleVolumeFilter.String() // a kernel with the coordinator
		if state != api.Direct && !shares {
			return fmt.Errorf("%s is %s: %s", name, state, reason)
		}
	}
	return nil
}

// checkNodes waits until the cluster is whole, and fails if a node that no fault has harmed was
// fenced. Fencing ends an incarnation, so this misses none.
func (r *modelRun) checkNodes() error {
	var c api.Cluster
	err := inTurn(r.awaitWhole, func() error {
		return r.query("list the nodes", func(ctx context.Context) (err error) {
			c, err = r.nodes[0].API.Cluster(ctx)
			return err
		})
	})
	if err != nil {
		return err
	}
	for i, n := range r.nodes {
		now := c.Nodes[i].Incarnation
		if n.incarnation != 0 && now != n.incarnation && !n.harmed {
			return fmt.Errorf("the healthy node %s was fenced or lost its lease: incarnation %d, then %d%s",
				n.Name, n.incarnation, now, r.fencings())
		}
		n.incarnation, n.harmed = now, false
	}
	return r.countWrites()
}

// query repeats a question until it is answered.
func (r *modelRun) query(what string, ask func(context.Context) error) error {
	return r.insist(what, func() error {
		ctx, cancel := context.WithTimeout(r.ctx, queryLimit)
		defer cancel()
		if err := ask(ctx); err != nil {
			return fmt.Errorf("%w: %w", errSkipped, err)
		}
		return nil
	})
}

// fencings returns the cluster's record of them.
func (r *modelRun) fencings() (text string) {
	ctx, cancel := context.WithTimeout(r.ctx, queryLimit)
	defer cancel()
	_ = r.nodes[0].API.Log(ctx, "", false, func(e api.Event) error {
		if e.Kind == "node.fenced" {
			text += fmt.Sprintf("\n%s %s", e.Time.Format(timeOfDay), e.Text)
		}
		return nil
	})
	return text
}

func (r *modelRun) coordinator() (*node, error) { return r.coordinatorOf(lab.ClusterVolume) }

func (r *modelRun) coordinatorOf(volumeName string) (found *node, err error) {
	err = r.query("find the coordinator", func(ctx context.Context) error {
		n, err := r.cluster.CoordinatorOf(ctx, volumeName)
		if err == nil {
			found = r.nodes[slices.Index(r.cluster.Nodes, n)]
		}
		return err
	})
	return found, err
}
