package mirror

import (
	"context"
	"errors"
	"fmt"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/appliance/node/mirror/raid"
	"lunar/appliance/node/peers"
	"lunar/datapath/device"
	"lunar/datapath/md"
)

// superblockCall asks a node for the superblock of its copy of a volume.
var superblockCall = peers.Route[string, md.Superblock]{Path: "/node/v1/mirror/superblock"}

// undecidedPause follows a comparison of the copies that has left the choice to an administrator.
const undecidedPause = 10 * time.Second

// lastComparison remembers the last comparison of the copies.
type lastComparison struct {
	revision int64 // of the record
	at       time.Time
	verdict  string
}

func (h *Host) readSuperblock(ctx context.Context, volumeID string) (sb md.Superblock, err error) {
	k, err := h.onlineKeeper(volumeID)
	if err != nil {
		return sb, err
	}
	m, err := h.DB.Mirror(ctx, volumeID)
	if err != nil {
		return sb, err
	}
	var found md.Superblock
	err = k.withDisk(ctx, &m, func(dev *device.Device) (err error) {
		found, err = md.ReadSuperblock(dev, m.Copy(h.Node).DiskSize)
		return err
	})
	if err != nil {
		return sb, err
	}
	return found, nil
}

func (k *Keeper) offline() raid.Offline {
	h := k.host
	return raid.Offline{
		Store: h.DB, VolumeID: k.volumeID,
		Inspect: func(ctx context.Context, c records.MirrorCopy) (md.Superblock, error) {
			return superblockCall.On(ctx, h.Peers, c.Node, k.volumeID)
		},
	}
}

// resolve finds the current copies of a record that names none (rule 13), or says what the volume waits for. The node
// of the first copy does that for all. The caller holds the keeper's turn.
func (k *Keeper) resolve(ctx context.Context, m *records.Mirror) (waiting string, err error) {
	view := k.host.view()
	for _, c := range m.Copies {
		if status := view.Nodes[c.Node].Copies[k.volumeID]; !status.Serving {
			return fmt.Sprintf("the copy on node %s is needed to find out which copy is current", c.Node), nil
		}
	}
	if m.Copies[0].Node != k.host.Node {
		return "", nil
	}
	if r := k.lastComparison; r.revision == m.Revision && time.Since(r.at) < undecidedPause {
		return r.verdict, nil
	}
	if err = k.offline().Resolve(ctx); errors.Is(err, raid.ErrUndecided) {
		k.lastComparison = lastComparison{revision: m.Revision, at: time.Now(), verdict: err.Error()}
		return k.lastComparison.verdict, nil
	}
	return "", err
}

// Use makes this node's copy the only current copy, whatever it lacks. It fails if the volume has a coordinator.
func (k *Keeper) Use(ctx context.Context) error {
	if err := k.takeTurn(ctx); err != nil {
		return err
	}
	defer k.endTurn()
	m, err := k.host.DB.Mirror(ctx, k.volumeID)
	if err != nil {
		return err
	}
	if isUnconverted(&m, k.host.Node) {
		return k.useUnconverted(ctx, &m)
	}
	return k.offline().Use(ctx, k.host.Node)
}
