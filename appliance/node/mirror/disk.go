package mirror

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/datapath/device"
	"lunar/datapath/drbd"
)

// FirstPort is the TCP port of the mirror with minor 0. Each further minor adds one.
const FirstPort = 7800

// secretLabel binds the link's sealed secret to its volume.
func secretLabel(volumeID string) string { return "mirror " + volumeID }

// linkedResource is a DRBD resource that connects the cluster addresses of its nodes.
type linkedResource struct {
	drbd.Resource
	host      *Host
	ownsMinor *atomic.Bool
}

// State implements replicatedDevice. It ignores a resource of other software.
func (r linkedResource) State() (drbd.State, error) {
	if !r.ownsMinor.Load() {
		return drbd.State{}, nil
	}
	return r.Resource.State()
}

// ConnectTo implements replicatedDevice.
func (r linkedResource) ConnectTo(ctx context.Context, m *records.Mirror, peer string, discardMyData bool) error {
	secret, err := r.host.DB.Unseal(m.Secret, secretLabel(r.VolumeID))
	if err != nil {
		return errors.New("this node cannot decrypt the secret of the mirror's link")
	}
	local, localErr := r.endpoint(r.host.Node)
	remote, remoteErr := r.endpoint(peer)
	if err := errors.Join(localErr, remoteErr); err != nil {
		return err
	}
	link := drbd.Link{Local: local, Peer: remote, Secret: string(secret) + m.LinkNonce, Timeout: r.host.linkTimeout()}
	return r.Connect(ctx, link, discardMyData)
}

// linkTimeout lets a link outlast a change of the network, as the node's lease does.
func (h *Host) linkTimeout() time.Duration { return h.Membership.Current().TTL + time.Second }

func (r linkedResource) endpoint(node string) (netip.AddrPort, error) {
	all := r.host.Membership.Current().Members()
	i := slices.IndexFunc(all, func(m records.Member) bool { return m.Name == node })
	if i < 0 {
		return netip.AddrPort{}, fmt.Errorf("node %s is not a member of the cluster", node)
	}
	address, err := netip.ParseAddr(all[i].Address)
	if err != nil {
		return netip.AddrPort{}, fmt.Errorf("a mirror needs an IP address as cluster.address of node %s: %w", node, err)
	}
	return netip.AddrPortFrom(address, uint16(FirstPort+r.Minor)), nil
}

// findDisk returns the device of this node's copy.
func (h *Host) findDisk(own *records.MirrorCopy) (string, error) {
	all, err := device.Scan(h.Storage.Allowed)
	if err != nil {
		return "", err
	}
	problem := fmt.Errorf("its disk %s (%s) is missing", own.Device, own.WWID)
	for _, path := range all.Find(own.WWID) {
		if problem = checkCopy(path, own); problem == nil {
			return path, nil
		}
	}
	if device.NamedByKernel(own.WWID) { // such a name may change at each boot
		for _, path := range h.Storage.Allowed(device.Paths()) {
			if device.NamedByKernel(all[path]) && device.LunarLUN(path) == "" && checkCopy(path, own) == nil {
				return path, nil
			}
		}
	}
	return "", problem
}

// checkCopy returns nil if path is the disk of the given copy, and unused. If the disk has grown while it was detached,
// checkCopy moves the metadata to its end.
func checkCopy(path string, own *records.MirrorCopy) (err error) {
	dev, err := device.Open(path)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, dev.Close()) }()
	size, err := dev.Size()
	if err := errors.Join(err, dev.InUse()); err != nil {
		return err
	}
	found, err := drbd.ReadSuperblock(dev, size)
	grown := errors.Is(err, drbd.ErrNoMetadata) && size > own.DiskSize
	if grown {
		found, err = drbd.ReadSuperblock(dev, own.DiskSize)
	}
	switch {
	case err != nil:
		return err
	case found.DiskID != own.DiskID:
		return fmt.Errorf("%s holds another copy than the volume's", path)
	case grown:
		return drbd.MoveMetadata(dev, own.DiskSize)
	}
	return nil
}

// headSize covers the superblocks of XFS and ext4.
const headSize = 4096

func readHead(dev *device.Device) ([]byte, error) {
	head := device.AlignedBuffer(headSize)
	if _, err := dev.ReadAt(head, 0); err != nil {
		return nil, fmt.Errorf("%s cannot be read: %w", dev.Path, err)
	}
	return head, nil
}

// The pauses between attempts to attach a disk. They grow, since each attempt on a failing disk may start a resync.
const (
	firstAttachPause = 5 * time.Second
	maxAttachPause   = 10 * time.Minute
)

// diskState is a Keeper's record of its attempts to attach the disk.
type diskState struct {
	diskID   uint64 // of the copy that the attempts concern
	next     time.Time
	pause    time.Duration
	attached time.Time
	problem  string // why the last attempt has failed
}

// keepDisk attaches this node's disk if DRBD lacks it, and releases a disk that the record no longer names. The caller
// holds the keeper's turn.
func (k *Keeper) keepDisk(ctx context.Context, m *records.Mirror) error {
	s, err := k.protocol.device.State()
	own := m.Copy(k.host.Node)
	switch {
	case err != nil:
		return err
	case k.protocol.bypassed.Load(): // attempts on a failing disk must not delay protocol.forget
		return nil
	case s.Role == drbd.Primary:
		return k.allowGrowth(ctx, m, s)
	case own == nil && !k.ownsMinor.Load():
		k.disk = diskState{}
		return nil
	case own == nil || k.disk.diskID != 0 && k.disk.diskID != own.DiskID:
		return k.releaseRemoved(ctx)
	case hasDisk(s.Disk) && k.disk.diskID == 0:
		return k.adoptDisk(ctx, own)
	case hasDisk(s.Disk):
		k.disk.problem = ""
		return k.allowGrowth(ctx, m, s)
	case s.Configured && s.Disk != drbd.Diskless, time.Now().Before(k.disk.next):
		return nil
	}
	if time.Since(k.disk.attached) > 2*maxAttachPause { // only a disk that fails again and again waits longer
		k.disk.pause = 0
	}
	k.disk.diskID = own.DiskID
	k.disk.next = time.Now().Add(firstAttachPause)
	if err := k.attachDisk(ctx, m, own); err != nil {
		k.disk.problem = err.Error()
		return err
	}
	k.disk.attached = time.Now()
	k.disk.pause = min(max(2*k.disk.pause, firstAttachPause), maxAttachPause)
	k.disk.next = time.Now().Add(k.disk.pause)
	k.disk.problem = ""
	return nil
}

func (k *Keeper) attachDisk(ctx context.Context, m *records.Mirror, own *records.MirrorCopy) error {
	if err := k.host.prepareKernel(ctx); err != nil {
		return err
	}
	k.ownsMinor.Store(true)
	path, err := k.host.findDisk(own)
	if err != nil {
		return err
	}
	// The next connection has to decide by the record whether this copy yields.
	if err := k.resource.Disconnect(ctx); err != nil {
		return err
	}
	stored, err := drbd.SuperblockOf(path) // larger than the record says if a grow was interrupted
	if err != nil {
		return err
	}
	k.protocol.attachedAnew.Store(true)
	return k.resource.Up(ctx, path, max(m.CopySize(), stored.Size))
}

// allowGrowth prepares an unconnected copy for a peer that an interrupted grow has left larger. It repeats that,
// because each handshake with an unprepared peer lowers the configured size again.
func (k *Keeper) allowGrowth(ctx context.Context, m *records.Mirror, s drbd.State) error {
	if m.GrowingTo == 0 || s.Connection.Established() || s.Suspended || !hasDisk(s.Disk) ||
		time.Since(k.tasks.growthAllowed) < diskSizeInterval {
		return nil
	}
	k.tasks.growthAllowed = time.Now()
	return k.resource.AllowSize(ctx, m.CopySize())
}

// releaseRemoved detaches a disk that the record no longer names, and gives it another DiskID. The restore of an older
// database would otherwise take it for the volume's copy. A disk that is not attached at its removal keeps its DiskID.
func (k *Keeper) releaseRemoved(ctx context.Context) error {
	m, err := k.host.DB.Mirror(ctx, k.resource.VolumeID)
	if err != nil {
		return err
	}
	if own := m.Copy(k.host.Node); own != nil && own.DiskID == k.disk.diskID {
		return nil // the caller's record is outdated
	}
	path, _, _ := k.resource.AttachedDisk() // "" after the disk has failed
	if err := takeDown(ctx, k.resource); err != nil {
		return err
	}
	k.ownsMinor.Store(false)
	k.disk = diskState{}
	if path == "" || len(m.Current) == 0 { // a restored record may be older than this copy
		return nil
	}
	return drbd.RenewDiskID(path)
}

// adoptDisk takes over the disk that an earlier process has attached, unless the copy was replaced meanwhile.
func (k *Keeper) adoptDisk(ctx context.Context, own *records.MirrorCopy) error {
	path, size, err := k.resource.AttachedDisk()
	if err != nil {
		return err
	}
	dev, err := device.Open(path)
	if err != nil {
		return err
	}
	found, err := drbd.ReadSuperblock(dev, size)
	if err != nil {
		found, err = drbd.ReadSuperblock(dev, own.DiskSize)
	}
	if err := errors.Join(err, dev.Close()); err != nil || found.DiskID != own.DiskID {
		return takeDown(ctx, k.resource) // the next step searches for the disk
	}
	k.disk.diskID = own.DiskID
	return nil
}
