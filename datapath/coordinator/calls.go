package coordinator

import (
	"context"
	"time"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// Followed calls term.Term.Followed.
func (c *Coordinator) Followed(ctx context.Context) error { return c.term.Followed(ctx) }

// Hello calls term.Term.Hello.
func (c *Coordinator) Hello(ctx context.Context, node protocol.NodeID, incarnation uint64) error {
	return c.term.Hello(ctx, node, incarnation)
}

// Acknowledge implements protocol.Coordinator.
func (c *Coordinator) Acknowledge(ctx context.Context, node protocol.NodeID, epoch uint64) error {
	return c.term.Acknowledge(ctx, node, epoch)
}

// Expel calls term.Term.Expel.
func (c *Coordinator) Expel(node protocol.NodeID, incarnation uint64) {
	c.term.Expel(node, incarnation)
}

// AnnounceHandover calls term.Term.AnnounceHandover.
func (c *Coordinator) AnnounceHandover() { c.term.AnnounceHandover() }

// Lock implements protocol.Coordinator.
func (c *Coordinator) Lock(
	ctx context.Context, node protocol.NodeID, r protocol.LockRequest,
) (protocol.LockAnswer, error) {
	return c.term.Lock(ctx, node, r)
}

// AwaitLock implements protocol.Coordinator.
func (c *Coordinator) AwaitLock(ctx context.Context, node protocol.NodeID, r protocol.LockRequest) error {
	return c.term.AwaitLock(ctx, node, r)
}

// ClaimLocks implements protocol.Coordinator.
func (c *Coordinator) ClaimLocks(
	ctx context.Context, node protocol.NodeID, epoch uint64, claim protocol.Claim,
) (protocol.Claimed, error) {
	return c.term.ClaimLocks(ctx, node, epoch, claim)
}

// Shutdown calls term.Term.Shutdown.
func (c *Coordinator) Shutdown() error { return c.term.Shutdown() }

// Abort calls term.Term.Abort.
func (c *Coordinator) Abort() error { return c.term.Abort() }

// ExchangeStalls calls term.Term.ExchangeStalls.
func (c *Coordinator) ExchangeStalls(
	ctx context.Context, node protocol.NodeID, r protocol.StallReport,
) (protocol.StallNotice, error) {
	return c.term.ExchangeStalls(ctx, node, r)
}

// ExpectNoStalls calls term.Term.ExpectNoStalls.
func (c *Coordinator) ExpectNoStalls(node protocol.NodeID) { c.term.ExpectNoStalls(node) }

// StopMapReads calls extentmap.Reader.StopMapReads.
func (c *Coordinator) StopMapReads(which MapReadStop) (wait func(ctx context.Context) error) {
	return c.maps.StopMapReads(which)
}

// ResumeMapReads calls extentmap.Reader.ResumeMapReads.
func (c *Coordinator) ResumeMapReads() { c.maps.ResumeMapReads() }

// AwaitedMapReads calls extentmap.Reader.AwaitedMapReads.
func (c *Coordinator) AwaitedMapReads() []string { return c.maps.AwaitedMapReads() }

// EstimateCheck calls maintenance.Service.EstimateCheck.
func (c *Coordinator) EstimateCheck(ctx context.Context) (filesystem.CheckEstimate, error) {
	return c.maintenance.EstimateCheck(ctx)
}

// PlanScrub calls maintenance.Service.PlanScrub.
func (c *Coordinator) PlanScrub(ctx context.Context) error { return c.maintenance.PlanScrub(ctx) }

// Scrub calls maintenance.Service.Scrub.
func (c *Coordinator) Scrub(ctx context.Context, progress filesystem.ProgressFunc) (filesystem.ScrubResult, error) {
	return c.maintenance.Scrub(ctx, progress)
}

// Grow calls maintenance.Service.Grow.
func (c *Coordinator) Grow(size int64, ext4Socket string) (before, after int64, err error) {
	return c.maintenance.Grow(size, ext4Socket)
}

// Trim calls maintenance.Service.Trim.
func (c *Coordinator) Trim(ctx context.Context, progress func(looked, all int64)) (int64, error) {
	return c.maintenance.Trim(ctx, progress)
}

// VisitUsers calls maintenance.Service.VisitUsers.
func (c *Coordinator) VisitUsers(ctx context.Context, ranges layout.Ranges, visit func(Use)) error {
	return c.maintenance.VisitUsers(ctx, ranges, visit)
}

// Diff implements protocol.Coordinator.
func (c *Coordinator) Diff(ctx context.Context, p, from, to string) ([]layout.Range, error) {
	return c.comparer.Diff(ctx, p, from, to)
}

// Changes calls compare.Comparer.Changes.
func (c *Coordinator) Changes(ctx context.Context, p, from, to string) ([]Change, error) {
	return c.comparer.Changes(ctx, p, from, to)
}

// MapSnapshot calls compare.Comparer.MapSnapshot.
func (c *Coordinator) MapSnapshot(ctx context.Context, image, base protocol.Snapshot) (SnapshotMap, error) {
	return c.comparer.MapSnapshot(ctx, image, base)
}

// MapAroundChanges calls compare.Comparer.MapAroundChanges.
func (c *Coordinator) MapAroundChanges(
	ctx context.Context, image, base protocol.Snapshot, unit int64,
) (SnapshotMap, error) {
	return c.comparer.MapAroundChanges(ctx, image, base, unit)
}

// MapChanges calls compare.Comparer.MapChanges.
func (c *Coordinator) MapChanges(ctx context.Context, image, base protocol.Snapshot) (SnapshotMap, error) {
	return c.comparer.MapChanges(ctx, image, base)
}

// Compare calls compare.Comparer.Compare.
func (c *Coordinator) Compare(ctx context.Context, file, base FileRef) (SnapshotMap, error) {
	return c.comparer.Compare(ctx, file, base)
}

// SampleSnapshot calls compare.Comparer.SampleSnapshot.
func (c *Coordinator) SampleSnapshot(ctx context.Context, image protocol.Snapshot) (layout.Sample, error) {
	return c.comparer.SampleSnapshot(ctx, image)
}

// FindData calls compare.Comparer.FindData.
func (c *Coordinator) FindData(ctx context.Context, file FileRef, ranges []layout.Range) ([]layout.Range, error) {
	return c.comparer.FindData(ctx, file, ranges)
}

// SnapshotSpace calls measure.Meter.SnapshotSpace.
func (c *Coordinator) SnapshotSpace(ctx context.Context, groups map[string][]protocol.Snapshot) (HeldSpace, error) {
	return c.meter.SnapshotSpace(ctx, groups)
}

// MeasureSnapshots calls measure.Meter.MeasureSnapshots.
func (c *Coordinator) MeasureSnapshots(ctx context.Context, groups map[string][]protocol.Snapshot) (HeldSpace, error) {
	return c.meter.MeasureSnapshots(ctx, groups)
}

// HasExclusive implements protocol.Coordinator.
func (c *Coordinator) HasExclusive(ctx context.Context, name, p string) (bool, error) {
	return c.meter.HasExclusive(ctx, name, p)
}

// BeginDeparture calls departure.Table.BeginDeparture.
func (c *Coordinator) BeginDeparture(ctx context.Context, move string, id protocol.ImageID) (*Departure, error) {
	return c.departures.BeginDeparture(ctx, move, id)
}

// EndDeparture calls departure.Table.EndDeparture.
func (c *Coordinator) EndDeparture(move string, id protocol.ImageID, departed bool) {
	c.departures.EndDeparture(move, id, departed)
}

// MarkSuperseded calls departure.Table.MarkSuperseded.
func (c *Coordinator) MarkSuperseded(ctx context.Context, p string, id protocol.ImageID, by string) error {
	return c.departures.MarkSuperseded(ctx, p, id, by)
}

// ForgetDeparted calls departure.Table.ForgetDeparted.
func (c *Coordinator) ForgetDeparted(id protocol.ImageID) { c.departures.ForgetDeparted(id) }

// SetLabel calls owner.Claim.SetLabel.
func (c *Coordinator) SetLabel(l VolumeLabel) error { return c.claim.SetLabel(l) }

// ReadSetup calls owner.Claim.ReadSetup.
func (c *Coordinator) ReadSetup() ([]byte, error) { return c.claim.ReadSetup() }

// WriteSetup calls owner.Claim.WriteSetup.
func (c *Coordinator) WriteSetup(data []byte) error { return c.claim.WriteSetup(data) }

// PrepareForRepair calls owner.Claim.PrepareForRepair.
func (c *Coordinator) PrepareForRepair(ctx context.Context) error {
	return c.claim.PrepareForRepair(ctx)
}

// AwaitChainCleanup calls cleanup.Chains.AwaitChainCleanup.
func (c *Coordinator) AwaitChainCleanup(ctx context.Context) error {
	return c.cleaner.AwaitChainCleanup(ctx)
}

// SetPinned calls thick.Reserve.SetPinned.
func (c *Coordinator) SetPinned(pinned func(name string) bool) { c.reserve.SetPinned(pinned) }

// ReserveForPin calls thick.Reserve.ReserveForPin.
func (c *Coordinator) ReserveForPin(ctx context.Context, match func(name string) bool) error {
	return c.reserve.ReserveForPin(ctx, match)
}

// OnShortage calls thick.Reserve.OnShortage.
func (c *Coordinator) OnShortage(owner *protocol.SnapshotOwner, release SnapshotRelease) {
	c.reserve.OnShortage(owner, release)
}

// Defragment calls defrag.Defragmenter.Defragment.
func (c *Coordinator) Defragment(
	ctx context.Context, node protocol.NodeID, path string, progress func(DefragmentProgress),
) (DefragmentProgress, error) {
	return c.defragmenter.Defragment(ctx, node, path, progress)
}

// DefragmentShared calls defrag.Defragmenter.DefragmentShared.
func (c *Coordinator) DefragmentShared(
	ctx context.Context, node protocol.NodeID, path string, progress func(DefragmentProgress),
) (DefragmentProgress, error) {
	return c.defragmenter.DefragmentShared(ctx, node, path, progress)
}

// DefragmentStatus calls defrag.Defragmenter.DefragmentStatus.
func (c *Coordinator) DefragmentStatus() DefragmentStatus {
	return c.defragmenter.DefragmentStatus()
}

// Create implements protocol.Coordinator.
func (c *Coordinator) Create(ctx context.Context, m protocol.Meta, p string, o protocol.CreateOptions) error {
	return c.names.Create(ctx, m, p, o)
}

// Delete implements protocol.Coordinator.
func (c *Coordinator) Delete(ctx context.Context, m protocol.Meta, p string) error {
	return c.names.Delete(ctx, m, p)
}

// Rename implements protocol.Coordinator.
func (c *Coordinator) Rename(ctx context.Context, m protocol.Meta, from, to string) error {
	return c.names.Rename(ctx, m, from, to)
}

// Clone implements protocol.Coordinator.
func (c *Coordinator) Clone(ctx context.Context, m protocol.Meta, from, to string) error {
	return c.names.Clone(ctx, m, from, to)
}

// List implements protocol.Coordinator.
func (c *Coordinator) List(ctx context.Context) ([]protocol.Stat, error) {
	return c.names.List(ctx)
}

// Stat implements protocol.Coordinator.
func (c *Coordinator) Stat(ctx context.Context, p string) (protocol.Stat, error) {
	return c.names.Stat(ctx, p)
}

// File implements protocol.Coordinator.
func (c *Coordinator) File(ctx context.Context, p string) (protocol.File, error) {
	return c.names.File(ctx, p)
}

// Folder implements protocol.Coordinator.
func (c *Coordinator) Folder(ctx context.Context, p string) ([]protocol.File, error) {
	return c.names.Folder(ctx, p)
}

// MakeFile implements protocol.Coordinator.
func (c *Coordinator) MakeFile(ctx context.Context, m protocol.Meta, p string, n protocol.NewFile) error {
	return c.names.MakeFile(ctx, m, p, n)
}

// RemoveFile implements protocol.Coordinator.
func (c *Coordinator) RemoveFile(ctx context.Context, m protocol.Meta, p string) error {
	return c.names.RemoveFile(ctx, m, p)
}

// MoveFile implements protocol.Coordinator.
func (c *Coordinator) MoveFile(ctx context.Context, m protocol.Meta, from, to string, replace bool) error {
	return c.names.MoveFile(ctx, m, from, to, replace)
}

// ChangeFile implements protocol.Coordinator.
func (c *Coordinator) ChangeFile(ctx context.Context, m protocol.Meta, p string, n protocol.FileChange) error {
	return c.names.ChangeFile(ctx, m, p, n)
}

// Attribute implements protocol.Coordinator.
func (c *Coordinator) Attribute(ctx context.Context, p, name string) ([]byte, error) {
	return c.names.Attribute(ctx, p, name)
}

// Attributes implements protocol.Coordinator.
func (c *Coordinator) Attributes(ctx context.Context, p string) ([]string, error) {
	return c.names.Attributes(ctx, p)
}

// ChangeAttribute implements protocol.Coordinator.
func (c *Coordinator) ChangeAttribute(ctx context.Context, m protocol.Meta, p string, a protocol.AttributeChange) error {
	return c.names.ChangeAttribute(ctx, m, p, a)
}

// Recovered implements protocol.Coordinator.
func (c *Coordinator) Recovered(ctx context.Context) ([]protocol.RecoveredImage, error) {
	return c.names.Recovered(ctx)
}

// Snapshot implements protocol.Coordinator.
func (c *Coordinator) Snapshot(
	ctx context.Context, m protocol.Meta, name string, paths []string,
) (time.Duration, error) {
	return c.snapshots.Snapshot(ctx, m, name, paths)
}

// CopySnapshot calls snapshot.Manager.CopySnapshot.
func (c *Coordinator) CopySnapshot(ctx context.Context, m protocol.Meta, from, to string) error {
	return c.snapshots.CopySnapshot(ctx, m, from, to)
}

// StalledSnapshots calls snapshot.Manager.StalledSnapshots.
func (c *Coordinator) StalledSnapshots() map[string]string {
	return c.snapshots.StalledSnapshots()
}

// AwaitSnapshots implements protocol.Coordinator.
func (c *Coordinator) AwaitSnapshots(ctx context.Context) error {
	return c.snapshots.AwaitSnapshots(ctx)
}

// DiscardedSnapshots calls snapshot.Manager.DiscardedSnapshots.
func (c *Coordinator) DiscardedSnapshots() []string { return c.snapshots.DiscardedSnapshots() }

// HasChains calls snapshot.Manager.HasChains.
func (c *Coordinator) HasChains() bool { return c.snapshots.HasChains() }

// ConvertSnapshots calls snapshot.Manager.ConvertSnapshots.
func (c *Coordinator) ConvertSnapshots(ctx context.Context, progress func(done, total int)) error {
	return c.snapshots.ConvertSnapshots(ctx, progress)
}

// Snapshots implements protocol.Coordinator.
func (c *Coordinator) Snapshots(ctx context.Context) ([]protocol.Snapshot, error) {
	return c.snapshots.Snapshots(ctx)
}

// ExactSnapshots implements protocol.Coordinator.
func (c *Coordinator) ExactSnapshots(ctx context.Context) ([]protocol.Snapshot, error) {
	return c.snapshots.ExactSnapshots(ctx)
}

// SnapshotEntries implements protocol.Coordinator.
func (c *Coordinator) SnapshotEntries(ctx context.Context) ([]protocol.Snapshot, error) {
	return c.snapshots.SnapshotEntries(ctx)
}

// UnfinishedSnapshots implements protocol.Coordinator.
func (c *Coordinator) UnfinishedSnapshots(ctx context.Context) ([]protocol.Snapshot, error) {
	return c.snapshots.UnfinishedSnapshots(ctx)
}

// OwnSnapshots calls snapshot.Manager.OwnSnapshots.
func (c *Coordinator) OwnSnapshots(ctx context.Context, p string) ([]protocol.Snapshot, error) {
	return c.snapshots.OwnSnapshots(ctx, p)
}

// DeleteSnapshot implements protocol.Coordinator.
func (c *Coordinator) DeleteSnapshot(ctx context.Context, m protocol.Meta, name, p string) error {
	return c.snapshots.DeleteSnapshot(ctx, m, name, p)
}

// CloneSnapshot implements protocol.Coordinator.
func (c *Coordinator) CloneSnapshot(ctx context.Context, m protocol.Meta, name, p, to string) error {
	return c.snapshots.CloneSnapshot(ctx, m, name, p, to)
}

// Revert implements protocol.Coordinator.
func (c *Coordinator) Revert(ctx context.Context, m protocol.Meta, name, p string) error {
	return c.snapshots.Revert(ctx, m, name, p)
}

// ReplaceImage implements protocol.Coordinator.
func (c *Coordinator) ReplaceImage(ctx context.Context, m protocol.Meta, from, p, snapshot string) error {
	return c.snapshots.ReplaceImage(ctx, m, from, p, snapshot)
}

// AdoptSnapshot implements protocol.Coordinator.
func (c *Coordinator) AdoptSnapshot(ctx context.Context, m protocol.Meta, from, name, p string, taken int64) error {
	return c.snapshots.AdoptSnapshot(ctx, m, from, name, p, taken)
}
