package coordinator

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
)

// nodeAttribute, on the root folder, holds "ID NAME" of the standalone node that owns the volume. It is apart from the
// ownerAttribute, whose epoch and token decide whether snapshots are trusted, and which release 0.8 would refuse.
// A cluster in the ownerAttribute takes precedence, because release 0.8 never removes this attribute.
const nodeAttribute = "trusted.lunar.node"

// NodeMark names a standalone node as a volume's owner. The zero value means none.
type NodeMark struct {
	ID   string `json:"id"`   // without spaces; the cluster that the node creates has the same
	Name string `json:"name"` // for messages
}

// parseNodeMark takes any value for an owner, so that a damaged mark still protects the volume.
func parseNodeMark(value []byte) NodeMark {
	id, name, _ := strings.Cut(string(value), " ")
	return NodeMark{id, name}
}

func readNodeMark(m *filesystem.Mount) (NodeMark, error) {
	buf := make([]byte, filesystem.MaxXattr)
	n, err := filesystem.GetXattr(m.Root(), nodeAttribute, buf)
	if errors.Is(err, unix.ENODATA) || errors.Is(err, unix.EOPNOTSUPP) {
		return NodeMark{}, nil
	}
	if err != nil {
		return NodeMark{}, fmt.Errorf("read the volume's owner: %w", err)
	}
	return parseNodeMark(buf[:n]), nil
}

// CheckOwner returns ErrForeign if the marks name an owner other than that cluster, which may be "", or that node.
func (m VolumeMarks) CheckOwner(cluster, nodeID string) error {
	switch {
	case m.Cluster != "" && m.Cluster != cluster:
		return fmt.Errorf("%w (cluster %s)", ErrForeign, m.Cluster)
	case m.Cluster == "" && m.Node.ID != "" && m.Node.ID != nodeID:
		return fmt.Errorf("%w (standalone node %q)", ErrForeign, m.Node.Name)
	}
	return nil
}

// markForNode refuses the volume of another standalone node, and marks one that is new to this node or cluster. The mark
// is written back at once, since other nodes look for it without replaying the log. A cluster marks the volume this
// way too until claimVolume, when files may be open.
func (c *Coordinator) markForNode(previous volumeOwner) error {
	mine := c.opts.Node
	if mine.ID == "" || previous.cluster != "" && previous.cluster == c.opts.Cluster {
		return nil
	}
	found, err := readNodeMark(c.fs)
	if err == nil && found.ID != c.opts.FormerNodeID {
		err = VolumeMarks{Node: found}.CheckOwner("", mine.ID)
	}
	if err != nil && !c.opts.TakeOver {
		return fmt.Errorf("volume on %s: %w", c.dev.Path, err)
	}
	if found == mine {
		return nil
	}
	err = unix.Fsetxattr(int(c.fs.Root().Fd()), nodeAttribute, []byte(mine.ID+" "+mine.Name), 0)
	noRoom := errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EOPNOTSUPP)
	if noRoom && (found.ID == "" || found.ID == mine.ID) {
		c.opts.Log.Warn("cannot mark the volume as this node's; the next mount tries again",
			"device", c.dev.Path, "err", err)
		return nil
	}
	if err != nil {
		return fmt.Errorf("record the volume's owner: %w", err)
	}
	if err = c.fs.WriteBack(c.awaitOtherWriters); errors.Is(err, filesystem.ErrOtherWriter) {
		c.down.Store(true)
		return fmt.Errorf("volume on %s: %w: %w", c.dev.Path, ErrForeign, err)
	}
	return err
}

// otherWriterWait is the time in which a node that found the disk unmarked at the same moment writes its own mark.
const otherWriterWait = time.Second

func (c *Coordinator) awaitOtherWriters() {
	const loopMajor, drbdMajor = 7, 147 // no other machine sees a loop device, and DRBD has one primary
	if c.dev.Major != loopMajor && c.dev.Major != drbdMajor {
		time.Sleep(otherWriterWait)
	}
}

// removeNodeMark is durable with the next commit.
func (c *Coordinator) removeNodeMark() error {
	err := filesystem.RemoveXattr(c.fs.Root(), nodeAttribute)
	if err != nil && !errors.Is(err, unix.ENODATA) && !errors.Is(err, unix.EOPNOTSUPP) {
		return fmt.Errorf("remove the volume's owner: %w", err)
	}
	return nil
}
