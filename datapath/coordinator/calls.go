package coordinator

import (
	"context"
	"time"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// These calls are served by the parts, whose methods of the same names describe them.

// Followed waits until every node has acknowledged this term or has been expelled.
func (c *Coordinator) Followed(ctx context.Context) error { return c.term.Followed(ctx) }

// Hello announces a node's process: see term.Term.Hello.
func (c *Coordinator) Hello(ctx context.Context, node protocol.NodeID, incarnation uint64) error {
	return c.term.Hello(ctx, node, incarnation)
}

// Acknowledge implements protocol.Coordinator.
func (c *Coordinator) Acknowledge(ctx context.Context, node protocol.NodeID, epoch uint64) error {
	return c.term.Acknowledge(ctx, node, epoch)
}

// Expel records that a node's process is fenced: see term.Term.Expel.
func (c *Coordinator) Expel(node protocol.NodeID, incarnation uint64) {
	c.term.Expel(node, incarnation)
}

// AnnounceHandover stops the fencing of silent nodes. Call it before the nodes learn of a handover.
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

// Shutdown ends the file system at once, as a power failure would. Close still has to be called.
func (c *Coordinator) Shutdown() error { return c.term.Shutdown() }

// Abort is Shutdown that also ends the term.
func (c *Coordinator) Abort() error { return c.term.Abort() }

// ExchangeStalls implements protocol.StallExchanger.
func (c *Coordinator) ExchangeStalls(
	ctx context.Context, node protocol.NodeID, r protocol.StallReport,
) (protocol.StallNotice, error) {
	return c.term.ExchangeStalls(ctx, node, r)
}

// ExpectNoStalls records that a node's process reports no stalled writes.
// Until 0.10: nodes of release 0.8 report none.
func (c *Coordinator) ExpectNoStalls(node protocol.NodeID) { c.term.ExpectNoStalls(node) }

// Diff implements protocol.Coordinator.
func (c *Coordinator) Diff(ctx context.Context, p, from, to string) ([]layout.Range, error) {
	return c.comparer.Diff(ctx, p, from, to)
}

// HasExclusive implements protocol.Coordinator.
func (c *Coordinator) HasExclusive(ctx context.Context, name, p string) (bool, error) {
	return c.meter.HasExclusive(ctx, name, p)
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

// AwaitSnapshots implements protocol.Coordinator.
func (c *Coordinator) AwaitSnapshots(ctx context.Context) error {
	return c.snapshots.AwaitSnapshots(ctx)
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
