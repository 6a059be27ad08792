package volumeops

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/mirror"
	"lunar/datapath/device"
	"lunar/datapath/md"
)

// inspectedDisk is the answer to inspectDiskCall.
type inspectedDisk struct {
	mirror.DiskInfo
	Owner diskOwner `json:"owner,omitzero"` // of a disk that was not ejected
	// Unread says why the owner of a copy is unknown.
	Unread *api.Error `json:"unread,omitempty"`
}

// nodeDisk is a disk that its node has inspected.
type nodeDisk struct {
	node string
	inspectedDisk
}

func (d *nodeDisk) String() string { return d.node + ":" + d.Path }

func (d *nodeDisk) record() records.MirrorCopy {
	return records.MirrorCopy{Node: d.node, WWID: d.WWID, Device: d.Path, DiskID: d.DiskID, DiskSize: d.DiskSize}
}

// newRecord describes the copy that the disk is about to become.
func (d *nodeDisk) newRecord() records.MirrorCopy {
	c := d.record()
	c.DiskID = max(rand.Uint64(), 1)
	return c
}

// requireMD refuses while a server still runs a release whose mirrors are on DRBD. Every server opens a mirrored
// volume, and may rewrite its record. A server that is down counts only with includeAbsent.
//
// Until 0.10.
func (svc *Service) requireMD(ctx context.Context, includeAbsent bool) error {
	m := svc.deps.Membership.Current()
	for _, member := range m.Members() {
		if _, present := m.View().Nodes[member.Name]; member.Witness() || !present && !includeAbsent {
			continue
		}
		if err := svc.deps.Peers.RequireOf(ctx, member, api.FeatureMDMirrors); err != nil {
			return err
		}
	}
	return nil
}

func (svc *Service) inspectDisk(ctx context.Context, disk api.MirrorDisk) (*nodeDisk, error) {
	members := svc.deps.Membership.Current().Members()
	i := slices.IndexFunc(members, func(m records.Member) bool { return m.Name == disk.Node })
	switch {
	case i < 0:
		return nil, api.Errorf(api.NotFound, "there is no node %q", disk.Node).
			WithHint("`lunarctl node list` shows the nodes")
	case members[i].Witness():
		return nil, api.Errorf(api.Refused, "node %s is a witness, and cannot hold a copy", disk.Node)
	}
	info, err := callOn(ctx, svc, disk.Node, inspectDiskCall, disk.Device)
	return &nodeDisk{disk.Node, info}, err
}

// inspectLocalDisk also refuses a disk that a volume uses. Nothing on this node has to hold such a disk open.
func (svc *Service) inspectLocalDisk(ctx context.Context, path string) (info inspectedDisk, err error) {
	if err := svc.requireMD(ctx, false); err != nil { // the caller may be such a server
		return info, err
	}
	if info.DiskInfo, err = svc.deps.Mirrors.Inspect(ctx, path); err != nil {
		return info, err
	}
	dev, err := device.Open(info.Path)
	if err != nil {
		return info, err
	}
	defer func() { _ = dev.Close() }()
	err = cmp.Or(svc.deps.Volumes.CheckNotAnother(dev, ""), svc.checkNotRecordedCopy(dev))
	if err == nil && info.UUID != "" {
		peeked := svc.peekAt(ctx, dev)
		info.Owner = peeked.owner()
		_, unread := peeked.labelID(info.UUID)
		info.Unread, _ = errors.AsType[*api.Error](unread)
	} else if err == nil && info.Content != "" {
		info.Owner = svc.ownerOrDirty(ctx, svc.peekAt(ctx, dev))
	}
	return info, err
}

// checkNotRecordedCopy refuses the disk of a mirror's copy, which may be detached at the moment.
func (svc *Service) checkNotRecordedCopy(dev *device.Device) error {
	size, _ := dev.Size()
	for id, m := range svc.deps.Membership.Current().View().Mirrors {
		for _, c := range m.Disks() {
			for _, end := range []int64{size, c.DiskSize} { // the disk may have grown
				if found, err := mirror.ReadCopyMetadata(dev, end); err == nil && found.DiskID == c.DiskID {
					name := svc.deps.Volumes.NameOf(id)
					command := "lunarctl volume mirror remove " + name + " " + c.Node
					if c.ID() == m.Replacement.ID() {
						command = "lunarctl volume mirror cancel-replace " + name
					}
					return api.Errorf(api.Exists, "%s is the copy of volume %s on node %s", dev.Path, name, c.Node).
						WithHint("to reuse the disk, first run: %s", command)
				}
			}
		}
	}
	return nil
}

func (svc *Service) createCopy(ctx context.Context, d *nodeDisk, order mirror.NewCopy) (mirror.CreatedCopy, error) {
	order.Disk = d.DiskInfo
	return callOn(ctx, svc, d.node, createCopyCall, order)
}

// checkPair refuses two disks that cannot mirror each other.
func checkPair(a, b *nodeDisk) error {
	switch {
	case a.SectorSize != b.SectorSize:
		return api.Errorf(api.Refused, "%s has sectors of %d bytes, but %s has sectors of %d bytes",
			a, a.SectorSize, b, b.SectorSize).WithHint("use disks with the same logical sector size")
	case !device.NamedByPath(a.WWID) && device.SameLUN(a.WWID, b.WWID):
		return api.Errorf(api.Refused, "%s and %s are the same disk (%s)", a, b, a.WWID).
			WithHint("a shared disk needs no mirror: lunarctl volume add %s", a.Path)
	}
	return nil
}

// checkOverwrite refuses a disk that is too small or, without force, holds data.
func checkOverwrite(d *nodeDisk, size int64, force bool) error {
	switch {
	case md.Room(d.DiskSize) < size:
		return api.Errorf(api.Refused, "%s has room for %s, but the volume needs %s",
			d, api.FormatSize(md.Room(d.DiskSize)), api.FormatSize(size))
	case d.Content != "" && !force:
		return api.Errorf(api.Refused, "%s holds %s", d, d.Content).
			WithForceHint("--force overwrites it: all data on the disk is lost")
	}
	return nil
}

// checkErasable refuses disks that another machine may be using, unless takeOver is set.
func (svc *Service) checkErasable(takeOver bool, disks ...*nodeDisk) error {
	for _, d := range disks {
		if err := svc.checkNotForeign(d.String(), d.Owner, takeOverHint); err != nil && !takeOver {
			return err
		}
	}
	return nil
}

// checkNotBareCopy refuses one copy of a mirror as a volume's disk, unless it is to be overwritten. The mirror would
// not know of the writes, and could later take the copies for equal.
func checkNotBareCopy(dev *device.Device, overwrite bool) error {
	if isCopy, err := dev.HasMirrorMetadata(); err != nil || !isCopy || overwrite {
		return nil //nolint:nilerr // an unreadable disk is refused later, with better advice
	}
	return api.Errorf(api.Refused, "%s is one copy of a mirrored volume", dev.Path).
		WithHint("add it together with the other copy or a blank disk: lunarctl volume add NODE:%s NODE:DEVICE", dev.Path)
}

// checkNotMirrorDevice refuses the device through which a node reaches a mirrored volume.
func checkNotMirrorDevice(dev *device.Device) error {
	if !strings.HasPrefix(dev.WWID, device.MirrorFrontPrefix) {
		return nil
	}
	return api.Errorf(api.Refused, "%s belongs to a mirrored volume", dev.Path)
}
