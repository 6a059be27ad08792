package restart

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
)

// resumeFile exists while this node is drained for a restart. It holds the node's name. Releases read it too,
// after a rollback.
const resumeFile = "resume"

const (
	handOverTimeout    = 2 * time.Minute // lunard hands over the remaining volumes when it stops
	checkTimeout       = 20 * time.Second
	cancelDrainTimeout = 10 * time.Second
)

// Node is the lunard of this machine.
type Node struct {
	Client *api.Client
	Dir    string // a folder that both slots keep
}

// member returns this node, or nil if lunard does not run or is the only node. It fails if the cluster's state is
// unknown: the database may be in an election that needs this node's vote.
func (n Node) member(ctx context.Context) (*api.Node, error) {
	c, err := n.Client.Cluster(ctx)
	if api.CodeOf(err) == api.Unreachable && ctx.Err() == nil {
		return nil, nil //nolint:nilnil // see above
	}
	if err == nil && c.ID != "" && c.Reason != "" {
		return nil, api.Errorf(api.Unavailable, "it is unknown whether the cluster needs node %s: %s", c.Node, c.Reason)
	}
	i := slices.IndexFunc(c.Nodes, func(m api.Node) bool { return m.Name == c.Node })
	if err != nil || c.ID == "" || len(c.Nodes) < 2 || i < 0 {
		return nil, err
	}
	return &c.Nodes[i], nil
}

// CheckSpare returns an error if a stop of this node would cause an outage. It changes nothing.
func (n Node) CheckSpare(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	self, err := n.member(ctx)
	if self == nil {
		return err
	}
	detail, err := n.Client.Node(ctx, self.Name)
	if err == nil && len(detail.Outages) > 0 {
		return api.NotSpare(self.Name, detail.Outages)
	}
	return err
}

// HandOver drains this node until Resume is called after the next boot. A node that an administrator has drained
// stays drained. HandOver returns the volumes that no other node can take.
//
// Without force, the node must be spare, and after an error it is as before. With force, the caller restarts the
// machine in spite of an error, so the drain stays.
func (n Node) HandOver(ctx context.Context, force bool) (kept []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, handOverTimeout)
	defer cancel()
	self, err := n.member(ctx)
	if self == nil {
		return nil, err
	}
	if !self.Draining {
		if err := n.write(resumeFile, []byte(self.Name+"\n")); err != nil {
			return nil, err
		}
	}
	drain := n.Client.DrainNode
	if force {
		drain = n.Client.ForceDrainNode
	}
	drained, err := drain(ctx, self.Name)
	if err != nil && !force && !self.Draining {
		if stuck := n.cancelDrain(context.WithoutCancel(ctx), self.Name, err); stuck != nil {
			err = errors.Join(err, stuck)
		}
	}
	return drained.Stay, err
}

// cancelDrain undoes a hand-over that has failed. If lunard refuses, the next boot resumes the node.
func (n Node) cancelDrain(ctx context.Context, name string, cause error) error {
	ctx, cancel := context.WithTimeout(ctx, cancelDrainTimeout)
	defer cancel()
	if api.CodeOf(cause) != api.Refused { // a refused drain has changed nothing
		if err := n.Client.ResumeNode(ctx, name); err != nil {
			return fmt.Errorf("this node stays drained until its next start, or `lunarctl node resume %s`: %w", name, err)
		}
	}
	return os.Remove(filepath.Join(n.Dir, resumeFile))
}

// Resume ends the drain of HandOver, if there was one.
func (n Node) Resume(ctx context.Context) error {
	path := filepath.Join(n.Dir, resumeFile)
	name, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil {
		err = n.Client.ResumeNode(ctx, strings.TrimSpace(string(name)))
	}
	if err != nil {
		return err
	}
	return os.Remove(path)
}
