package owner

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

// takenOver replaces the cluster in the ownerAttribute from the start of a take-over until claimVolume.
const takenOver = "taken-over"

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
	case m.Cluster == takenOver:
		return fmt.Errorf("%w (node %q has taken it over)", ErrForeign, m.Node.Name)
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
func (cl *Claim) markForNode(previous volumeOwner) error {
	mine := cl.opts.Node
	if mine.ID == "" || previous.cluster != "" && previous.cluster == cl.opts.Cluster {
		return nil
	}
	found, err := readNodeMark(cl.fs)
	if err == nil && found.ID != cl.opts.FormerNodeID {
		err = VolumeMarks{Node: found}.CheckOwner("", mine.ID)
	}
	if err != nil && !cl.opts.TakeOver {
		return fmt.Errorf("volume on %s: %w", cl.vol.Dev.Path, err)
	}
	if found != mine || previous.cluster != "" {
		if err := cl.replaceMarks(previous, found); err != nil {
			return err
		}
	}
	return cl.showInUse()
}

// replaceMarks sets the node's mark, removes the name of the previous cluster, and writes both back. Otherwise a member
// of that cluster would find its own name, and replay the log of this mount. The epoch and the token stay for
// claimVolume, also if a crash makes it necessary to repeat the take-over.
func (cl *Claim) replaceMarks(previous volumeOwner, found NodeMark) error {
	if previous.cluster != "" {
		previous.cluster = takenOver
		if err := unix.Fsetxattr(int(cl.fs.Root().Fd()), ownerAttribute, []byte(previous.String()), 0); err != nil {
			return fmt.Errorf("record the volume's owner: %w", err)
		}
	}
	switch err := cl.setNodeMark(); {
	case hasNoRoom(err) && (found.ID == "" || found.ID == cl.opts.Node.ID):
		cl.vol.Log.Warn("cannot mark the volume as this node's; the next mount tries again",
			"device", cl.vol.Dev.Path, "err", err)
		if previous.cluster == "" {
			return nil
		}
	case err != nil:
		return err
	}
	err := cl.fs.WriteBack(cl.awaitOtherWriters)
	if !cl.fs.MayWrite() {
		cl.term.RecordShutdown()
	}
	if errors.Is(err, filesystem.ErrOtherWriter) {
		return fmt.Errorf("volume on %s: %w: %w", cl.vol.Dev.Path, ErrForeign, err)
	}
	return err
}

// showInUse makes the log dirty, which a mount of XFS alone does not. That keeps a node with a restored copy of this
// node's database away. In a cluster, claimVolume has the same effect.
func (cl *Claim) showInUse() error {
	if cl.opts.Cluster != "" || cl.fs.Type() != filesystem.XFS {
		return nil
	}
	if err := cl.setNodeMark(); err != nil && !hasNoRoom(err) {
		return err
	}
	return filesystem.SyncFile(cl.fs.Root())
}

func (cl *Claim) setNodeMark() error {
	value := cl.opts.Node.ID + " " + cl.opts.Node.Name
	if err := unix.Fsetxattr(int(cl.fs.Root().Fd()), nodeAttribute, []byte(value), 0); err != nil {
		return fmt.Errorf("record the volume's owner: %w", err)
	}
	return nil
}

func hasNoRoom(err error) bool { return errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EOPNOTSUPP) }

// otherWriterWait is the time in which a node that found the disk unmarked at the same moment writes its own mark.
const otherWriterWait = time.Second

func (cl *Claim) awaitOtherWriters() {
	const loopMajor, drbdMajor = 7, 147 // no other machine sees a loop device, and DRBD has one primary
	if cl.vol.Dev.Major != loopMajor && cl.vol.Dev.Major != drbdMajor {
		time.Sleep(otherWriterWait)
	}
}

// removeNodeMark is durable with the next commit.
func (cl *Claim) removeNodeMark() error {
	err := filesystem.RemoveXattr(cl.fs.Root(), nodeAttribute)
	if err != nil && !errors.Is(err, unix.ENODATA) && !errors.Is(err, unix.EOPNOTSUPP) {
		return fmt.Errorf("remove the volume's owner: %w", err)
	}
	return nil
}
