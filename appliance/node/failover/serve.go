package failover

import (
	"context"
	"fmt"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/wire"
	"lunar/datapath/wire/nbd"
)

// Lookup returns the local coordinator that another node's call addresses.
func (mgr *Manager) Lookup(volumeID string, epoch uint64) (wire.Backend, error) {
	c, err := mgr.coordinator(volumeID, epoch)
	if err != nil {
		return nil, err
	}
	return c, nil
}

// coordinator returns the local coordinator of a volume. Epoch 0 means the current one.
func (mgr *Manager) coordinator(volumeID string, epoch uint64) (*coordinator.Coordinator, error) {
	v := mgr.deps.Volumes.ByID(volumeID)
	if v == nil {
		return nil, fmt.Errorf("volume %s is not available on this node yet: %w", volumeID, protocol.ErrUnreachable)
	}
	pt := mgr.Participant(v)
	if pt == nil {
		return nil, fmt.Errorf("volume %s is offline on this node: %w", volumeID, protocol.ErrUnreachable)
	}
	if c := pt.Coordinator(epoch); c != nil {
		return c, nil
	}
	if epoch > pt.KnownEpoch() || pt.mounting() {
		return nil, fmt.Errorf("volume %s: epoch %d is not known here yet: %w", volumeID, epoch, protocol.ErrUnreachable)
	}
	return nil, fmt.Errorf("volume %s: epoch %d is over: %w", volumeID, epoch, protocol.ErrStale)
}

// OpenNBDExport opens the image that an NBD connection requests. Nodes name an epoch. Users' tools
// need not, and get the image as long as some node has it open.
func (mgr *Manager) OpenNBDExport(_ context.Context, name string, peer nbd.Peer) (nbd.Export, error) {
	parsed, err := nbd.ParseName(name)
	if err != nil {
		return nil, err
	}
	if parsed.Node != "" && string(parsed.Node) != peer.Name {
		return nil, fmt.Errorf("node %s sent a request claiming to be node %s: %w", peer.Name, parsed.Node, unix.EACCES)
	}
	c, err := mgr.coordinator(parsed.Volume, parsed.Epoch)
	if err != nil {
		return nil, err
	}
	call := protocol.Call{Image: parsed.Image, Epoch: c.Epoch(), Once: protocol.Once{Node: parsed.Node}}
	if _, err := c.Layout(call); err != nil {
		return nil, err
	}
	endless, err := layout.New(layout.MaxSize, []layout.Extent{{Len: layout.MaxSize, State: layout.Withheld}})
	if err != nil {
		return nil, err
	}
	present := func() *layout.Layout {
		if l, err := c.Layout(call); err == nil {
			return l
		}
		return endless // the term is over: requests must fail as stale, never as out of range
	}
	carry := func(lane int, done func([]*protocol.Transfer)) nbd.Carrier {
		if k := c.Carrier(call, lane, done); k != nil {
			return k
		}
		return nil
	}
	return &nbd.Image{To: c, Call: call, Layout: present, Carry: carry, About: nbd.Info{Block: 512}}, nil
}
