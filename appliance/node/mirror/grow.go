package mirror

import (
	"context"
	"errors"
	"math"
	"net/http"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/node/mirror/raid"
	"lunar/appliance/node/peers"
	"lunar/datapath/device"
	"lunar/datapath/md"
)

// md cannot move the metadata of a member, so an enlarged disk gets it at its new end when a term starts, before any
// gate is open. The copies stay current, and hosts see only the pause of a move.
//
//  1. The coordinator sets MirrorCopy.NewDiskSize, and hands the volume over to itself.
//  2. The copy's node repeats the metadata at the new end. It records the new DiskSize, on condition of the term and of
//     the revision that the coordinator has named. It then erases the old superblock.
//  3. The coordinator withdraws the requests. That defeats a late step 2, so DiskSize cannot change beneath a gate.
//  4. The array starts, and grows once no old superblock is left in its way.
//
// After an interruption, the next term repeats steps 2 and 3.

var (
	diskSizeCall     = peers.Route[string, int64]{Path: "/node/v1/mirror/disk-size"}
	moveMetadataCall = peers.Route[metadataMove, int64]{Path: "/node/v1/mirror/move-metadata"}
)

// minEnlargement is the growth of a disk at which the old and the new metadata certainly do not overlap.
const minEnlargement = 1 << 20

type metadataMove struct {
	VolumeID string `json:"volumeId"`
	Term     int64  `json:"term"`
	Revision int64  `json:"revision"` // of the record
}

func (h *Host) registerGrowRoutes(mux *http.ServeMux) {
	diskSizeCall.Serve(h.Peers, mux, h.readDiskSize)
	moveMetadataCall.Serve(h.Peers, mux, h.moveOwnMetadata)
}

// PrepareGrow returns the size that the mirror can have on its disks. If mustRestart is set, a new term has to begin
// before Grow.
func (k *Keeper) PrepareGrow(ctx context.Context) (size int64, mustRestart bool, err error) {
	m, err := k.host.DB.Mirror(ctx, k.volumeID)
	if err != nil {
		return 0, false, err
	}
	diskSizes := map[uint64]int64{}
	size = math.MaxInt64
	for _, node := range m.Current {
		diskSize, err := k.askDiskSize(ctx, node)
		if err != nil {
			return 0, false, api.Errorf(api.Unavailable, "node %s does not report the size of its disk: %v", node, err).
				WithHint("see `lunarctl volume show %s`, then run the command again", k.hooks.Name())
		}
		diskSizes[m.Copy(node).DiskID] = diskSize
		size = min(size, md.DataSize(diskSize))
	}
	if len(diskSizes) == 0 || size <= m.Size {
		return m.Size, false, nil
	}
	if len(m.Current) < len(m.Disks()) { // Grow would refuse too, but only after the pause
		return 0, false, api.Errorf(api.Refused, "a mirrored volume grows only while all its copies are current").
			WithHint("wait for the resync, or remove the copy that is not current")
	}
	if nodeInTheWay(&m, size) == "" {
		return size, false, nil
	}
	mustRestart, err = k.requestMoves(ctx, diskSizes)
	return size, mustRestart, err
}

// PrepareEject reports whether a new term has to begin before an eject. Without a record, the metadata can be found
// only at the end of a disk. A copy that does not answer is left as it is.
func (k *Keeper) PrepareEject(ctx context.Context) (mustRestart bool, err error) {
	m, diskSizes := k.record(), map[uint64]int64{}
	for _, c := range m.Copies {
		if !k.isServed(c.Node) {
			continue
		}
		if size, err := k.askDiskSize(ctx, c.Node); err == nil && size != c.DiskSize {
			diskSizes[c.DiskID] = size
		}
	}
	if len(diskSizes) == 0 {
		return false, nil
	}
	return k.requestMoves(ctx, diskSizes)
}

// nodeInTheWay returns a node whose disk has metadata where an array of size bytes may have data, or "".
func nodeInTheWay(m *records.Mirror, size int64) string {
	for _, c := range m.Copies {
		if md.Room(c.DiskSize) < size || c.OldDiskSize != 0 {
			return c.Node
		}
	}
	return ""
}

func needsMove(c records.MirrorCopy) bool { return c.NewDiskSize != 0 || c.OldDiskSize != 0 }

// requestMoves is step 1. diskSizes has the present sizes by DiskID.
func (k *Keeper) requestMoves(ctx context.Context, diskSizes map[uint64]int64) (requested bool, err error) {
	err = k.host.DB.UpdateMirror(ctx, k.volumeID, func(m *records.Mirror) error {
		for i, c := range m.Copies {
			if diskSizes[c.DiskID] >= c.DiskSize+minEnlargement {
				m.Copies[i].NewDiskSize = diskSizes[c.DiskID]
			}
		}
		requested = slices.ContainsFunc(m.Copies, needsMove)
		return nil
	})
	return requested, err
}

func (k *Keeper) isServed(node string) bool {
	status := k.host.view().Nodes[node].Copies[k.volumeID]
	return status.Serving && !status.Failed
}

func (k *Keeper) askDiskSize(ctx context.Context, node string) (int64, error) {
	ctx, cancel := context.WithTimeout(ctx, k.host.scaled(copyLimit))
	defer cancel()
	return diskSizeCall.On(ctx, k.host.Peers, node, k.volumeID)
}

func (h *Host) readDiskSize(_ context.Context, volumeID string) (size int64, err error) {
	k, err := h.onlineKeeper(volumeID)
	if err != nil {
		return 0, err
	}
	disk := k.servedCopy(new(k.record()))
	if disk == nil {
		return 0, errors.New("its disk is missing or has failed")
	}
	dev, err := disk.open()
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, dev.Close()) }()
	return dev.Size()
}

// moveMetadata is steps 2 and 3, for a term that has opened no gate yet. A copy that fails keeps its old place.
func (k *Keeper) moveMetadata(ctx context.Context, m *records.Mirror, term int64) error {
	if !slices.ContainsFunc(m.Copies, needsMove) {
		return nil
	}
	erased := map[uint64]int64{}
	for _, c := range m.Copies {
		if !needsMove(c) || !k.isServed(c.Node) {
			continue
		}
		oldSize, err := k.askForMove(ctx, c.Node, term)
		if err != nil {
			k.log.Warn("cannot move a copy's metadata to the end of its enlarged disk", "node", c.Node, "error", err)
		}
		erased[c.DiskID] = oldSize
	}
	return k.host.DB.UpdateMirror(ctx, k.volumeID, func(m *records.Mirror) error {
		for i, c := range m.Copies {
			m.Copies[i].NewDiskSize = 0
			if erased[c.DiskID] == c.OldDiskSize {
				m.Copies[i].OldDiskSize = 0
			}
		}
		return nil
	})
}

func (k *Keeper) askForMove(ctx context.Context, node string, term int64) (oldSize int64, err error) {
	ctx, cancel := context.WithTimeout(ctx, k.host.scaled(copyLimit))
	defer cancel()
	m, err := k.host.DB.MirrorInTerm(ctx, k.volumeID, term)
	if err != nil {
		return 0, err
	}
	move := metadataMove{VolumeID: k.volumeID, Term: term, Revision: m.Revision}
	return moveMetadataCall.On(ctx, k.host.Peers, node, move)
}

// moveOwnMetadata is step 2. It returns the OldDiskSize at which no superblock is left.
func (h *Host) moveOwnMetadata(ctx context.Context, move metadataMove) (oldSize int64, err error) {
	k, err := h.onlineKeeper(move.VolumeID)
	if err != nil {
		return 0, err
	}
	var moved records.MirrorCopy
	err = k.withDisk(ctx, new(k.record()), func(disk *device.Device) (err error) {
		moved, err = moveOnDisk(ctx, h.DB, disk, h.Node, move)
		if now, readErr := h.DB.Mirror(ctx, move.VolumeID); readErr == nil {
			k.latest.Store(&now) // withDisk searches for the disk again, and the cluster's view may lag
		}
		return err
	})
	if err != nil {
		return 0, err
	}
	return moved.OldDiskSize, nil
}

// moveOnDisk returns the copy's new record. Nothing else may use the disk.
func moveOnDisk(
	ctx context.Context, db raid.Store, disk md.Disk, node string, move metadataMove,
) (records.MirrorCopy, error) {
	m, err := db.MirrorInTerm(ctx, move.VolumeID, move.Term)
	if err != nil {
		return records.MirrorCopy{}, err
	}
	own := m.Copy(node)
	if own == nil || m.Revision != move.Revision {
		return records.MirrorCopy{}, store.ErrConflict
	}
	if err := eraseOldSuperblock(disk, own); err != nil || own.NewDiskSize <= own.DiskSize {
		return *own, err
	}
	if err := md.CopyMetadata(disk, own.DiskSize, own.NewDiskSize); err != nil {
		return *own, err
	}
	own.OldDiskSize = own.DiskSize
	own.DiskSize = own.NewDiskSize
	own.NewDiskSize = 0
	if err := db.ReplaceMirror(ctx, move.VolumeID, m, move.Term); err != nil {
		return *own, err
	}
	return *own, eraseOldSuperblock(disk, own)
}

// eraseOldSuperblock erases only the copy's own superblock. After a restore of the database, the place may hold data.
func eraseOldSuperblock(disk md.Disk, own *records.MirrorCopy) error {
	if own.OldDiskSize == 0 {
		return nil
	}
	old, err := md.ReadSuperblock(disk, own.OldDiskSize)
	if errors.Is(err, md.ErrNoMetadata) || errors.Is(err, md.ErrDamaged) || err == nil && old.DiskID != own.DiskID {
		return nil
	}
	if err != nil {
		return err
	}
	return md.Erase(disk, own.OldDiskSize)
}

// followMovedMetadata corrects a record that was restored from before a move. The place of a current copy changes only
// in step 2, because a gate may be writing to the old one.
func (k *Keeper) followMovedMetadata(ctx context.Context, own records.MirrorCopy, diskSize int64) error {
	return k.host.DB.UpdateMirror(ctx, k.volumeID, func(m *records.Mirror) error {
		now := m.Disk(own.ID())
		if now == nil || now.DiskSize != diskSize && m.IsCurrentDisk(own.ID()) {
			return errors.New("the mirror's metadata is not at its recorded place on the disk")
		}
		now.DiskSize = diskSize
		return nil
	})
}

// Grow is step 4. It extends the array to size, and records that size for the fronts of all nodes. This node must
// coordinate. It can be repeated after an interruption.
func (k *Keeper) Grow(ctx context.Context, size int64) error {
	if err := k.takeTurn(ctx); err != nil {
		return err
	}
	defer k.endTurn()
	m, err := k.host.DB.Mirror(ctx, k.volumeID)
	if err != nil || size <= m.Size {
		return err
	}
	if k.term == nil || !k.term.serving {
		return api.Errorf(api.Busy, "node %s does not coordinate volume %s any more", k.host.Node, k.hooks.Name()).
			WithHint("run the command again")
	}
	if node := nodeInTheWay(&m, size); node != "" {
		return api.Errorf(api.Unavailable, "node %s has not moved the mirror's metadata to the end of its disk", node).
			WithHint("the journal of node %s shows the cause; run the command again", k.host.Node)
	}
	err = k.term.coordinator.Grow(ctx, size)
	if errors.Is(err, md.ErrUnsettled) || errors.Is(err, store.ErrConflict) {
		return api.Errorf(api.Busy, "the copies of volume %s are being resynced or changed", k.hooks.Name()).
			WithHint("run the command again later")
	}
	return err
}
