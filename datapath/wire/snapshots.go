package wire

import (
	"context"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/wire/wirepb"
)

// diffPageSize bounds the ranges in a DiffPage.
const diffPageSize = 1 << 14

// Snapshot implements the service.
func (sv *Server) Snapshot(m *wirepb.SnapshotRequest, stream wirepb.Layouts_SnapshotServer) error {
	ctx := stream.Context()
	meta, err := metaIn(m.GetMeta())
	if err != nil {
		return fmt.Errorf("%w: %w", unix.EINVAL, err)
	}
	s, err := sessionOf(ctx)
	if err != nil {
		return err
	}
	paths := make([]string, len(m.GetPaths()))
	for i, p := range m.GetPaths() {
		paths[i] = string(p)
	}
	if m.GetReportInstant() { // on a broken stream the last Send fails too
		ctx = protocol.OnInstant(ctx, func() { _ = stream.Send(&wirepb.SnapshotReply{Instant: true}) })
	}
	hold, err := s.coord.Snapshot(ctx, meta, string(m.GetName()), paths)
	if err != nil {
		return err
	}
	return stream.Send(&wirepb.SnapshotReply{HoldNs: int64(hold)})
}

// Snapshots implements the service.
func (sv *Server) Snapshots(r *wirepb.SnapshotsRequest, stream wirepb.Layouts_SnapshotsServer) error {
	s, err := sessionOf(stream.Context())
	if err != nil {
		return err
	}
	if r.GetAwaitOnly() {
		return s.coord.AwaitSnapshots(stream.Context())
	}
	if name, path := r.GetExclusiveName(), r.GetExclusivePath(); len(name) > 0 {
		if found, err := s.coord.HasExclusive(stream.Context(), string(name), string(path)); !found || err != nil {
			return err
		}
		entry := &wirepb.ImageSnapshot{Name: name, Path: path, Exclusive: 1}
		return stream.Send(&wirepb.SnapshotPage{Snapshots: []*wirepb.ImageSnapshot{entry}})
	}
	list := s.coord.ExactSnapshots
	switch {
	case r.GetUnfinishedOnly():
		list = s.coord.UnfinishedSnapshots
	case r.GetEntriesOnly():
		list = s.coord.SnapshotEntries
	case r.GetAcceptsUnmeasured():
		list = s.coord.Snapshots
	}
	all, err := list(stream.Context())
	if err != nil {
		return err
	}
	return sendPages(stream, all, statPageSize, func(page *wirepb.SnapshotPage, one protocol.Snapshot) {
		page.Snapshots = append(page.Snapshots, snapshotOut(one))
	})
}

// DeleteSnapshot implements the service.
func (sv *Server) DeleteSnapshot(ctx context.Context, m *wirepb.DeleteSnapshotRequest) (*wirepb.Done, error) {
	return runChange(ctx, m.GetMeta(), func(s *nodeSession, meta protocol.Meta) error {
		return s.coord.DeleteSnapshot(ctx, meta, string(m.GetName()), string(m.GetPath()))
	})
}

// CloneSnapshot implements the service.
func (sv *Server) CloneSnapshot(ctx context.Context, m *wirepb.CloneSnapshotRequest) (*wirepb.Done, error) {
	return runChange(ctx, m.GetMeta(), func(s *nodeSession, meta protocol.Meta) error {
		return s.coord.CloneSnapshot(ctx, meta, string(m.GetName()), string(m.GetPath()), string(m.GetTo()))
	})
}

// Revert implements the service.
func (sv *Server) Revert(ctx context.Context, m *wirepb.RevertRequest) (*wirepb.Done, error) {
	return runChange(ctx, m.GetMeta(), func(s *nodeSession, meta protocol.Meta) error {
		return s.coord.Revert(ctx, meta, string(m.GetName()), string(m.GetPath()))
	})
}

// ReplaceImage implements the service.
func (sv *Server) ReplaceImage(ctx context.Context, m *wirepb.ReplaceImageRequest) (*wirepb.Done, error) {
	return runChange(ctx, m.GetMeta(), func(s *nodeSession, meta protocol.Meta) error {
		return s.coord.ReplaceImage(ctx, meta, string(m.GetFrom()), string(m.GetPath()), string(m.GetSnapshot()))
	})
}

// AdoptSnapshot implements the service.
func (sv *Server) AdoptSnapshot(ctx context.Context, m *wirepb.AdoptSnapshotRequest) (*wirepb.Done, error) {
	return runChange(ctx, m.GetMeta(), func(s *nodeSession, meta protocol.Meta) error {
		return s.coord.AdoptSnapshot(ctx, meta, string(m.GetFrom()), string(m.GetName()), string(m.GetPath()), m.GetTaken())
	})
}

// Diff implements the service.
func (sv *Server) Diff(m *wirepb.DiffRequest, stream wirepb.Layouts_DiffServer) error {
	s, err := sessionOf(stream.Context())
	if err != nil {
		return err
	}
	changed, err := s.coord.Diff(stream.Context(), string(m.GetPath()), string(m.GetFrom()), string(m.GetTo()))
	if err != nil {
		return err
	}
	return sendPages(stream, changed, diffPageSize, func(page *wirepb.DiffPage, r layout.Range) {
		page.Changed = append(page.Changed, rangeOut(r))
	})
}

// Snapshot captures images at one instant and returns how long their I/O was paused.
func (c *Client) Snapshot(ctx context.Context, m protocol.Meta, name string, paths []string) (hold time.Duration, err error) {
	req := &wirepb.SnapshotRequest{Meta: metaOut(m), Name: []byte(name), ReportInstant: true}
	for _, p := range paths {
		req.Paths = append(req.Paths, []byte(p))
	}
	err = c.stream(ctx, "snapshot "+name, layouts.Snapshot, req, func(reply *wirepb.SnapshotReply) {
		if hold = time.Duration(reply.GetHoldNs()); reply.GetInstant() {
			protocol.ReportInstant(ctx)
		}
	})
	return hold, err
}

// Snapshots describes every image of every snapshot.
func (c *Client) Snapshots(ctx context.Context) ([]protocol.Snapshot, error) {
	return c.listSnapshots(ctx, &wirepb.SnapshotsRequest{AcceptsUnmeasured: true})
}

// ExactSnapshots is Snapshots that reads all extents.
func (c *Client) ExactSnapshots(ctx context.Context) ([]protocol.Snapshot, error) {
	return c.listSnapshots(ctx, &wirepb.SnapshotsRequest{})
}

// HasExclusive reports whether an image of a snapshot, or any of its images, may have a block that no other file has.
func (c *Client) HasExclusive(ctx context.Context, name, path string) (bool, error) {
	all, err := c.listSnapshots(ctx, &wirepb.SnapshotsRequest{ExclusiveName: []byte(name), ExclusivePath: []byte(path)})
	return len(all) > 0, err
}

// SnapshotEntries is Snapshots for callers that do not need Exclusive.
func (c *Client) SnapshotEntries(ctx context.Context) ([]protocol.Snapshot, error) {
	return c.listSnapshots(ctx, &wirepb.SnapshotsRequest{EntriesOnly: true})
}

// UnfinishedSnapshots is SnapshotEntries for those alone.
func (c *Client) UnfinishedSnapshots(ctx context.Context) ([]protocol.Snapshot, error) {
	return c.listSnapshots(ctx, &wirepb.SnapshotsRequest{EntriesOnly: true, UnfinishedOnly: true})
}

// AwaitSnapshots waits until the unfinished snapshots are finished.
func (c *Client) AwaitSnapshots(ctx context.Context) error {
	_, err := c.listSnapshots(ctx, &wirepb.SnapshotsRequest{EntriesOnly: true, AwaitOnly: true})
	return err
}

func (c *Client) listSnapshots(ctx context.Context, r *wirepb.SnapshotsRequest) (all []protocol.Snapshot, err error) {
	err = c.stream(ctx, "list snapshots", layouts.Snapshots, r, func(p *wirepb.SnapshotPage) {
		for _, s := range p.GetSnapshots() {
			all = append(all, snapshotIn(s))
		}
	})
	if err != nil {
		return nil, err
	}
	return all, nil
}

// DeleteSnapshot removes one image of a snapshot, or with an empty path all of it.
func (c *Client) DeleteSnapshot(ctx context.Context, m protocol.Meta, name, path string) error {
	req := &wirepb.DeleteSnapshotRequest{Meta: metaOut(m), Name: []byte(name), Path: []byte(path)}
	return c.call(ctx, "delete snapshot "+name, layouts.DeleteSnapshot, req)
}

// CloneSnapshot makes a new image from one of a snapshot.
func (c *Client) CloneSnapshot(ctx context.Context, m protocol.Meta, name, path, to string) error {
	req := &wirepb.CloneSnapshotRequest{Meta: metaOut(m),
		Name: []byte(name), Path: []byte(path), To: []byte(to)}
	return c.call(ctx, "clone "+path+"@"+name, layouts.CloneSnapshot, req)
}

// Revert restores an image from a snapshot.
func (c *Client) Revert(ctx context.Context, m protocol.Meta, name, path string) error {
	req := &wirepb.RevertRequest{Meta: metaOut(m), Name: []byte(name), Path: []byte(path)}
	return c.call(ctx, "revert "+path, layouts.Revert, req)
}

// ReplaceImage makes the file of one image that of another.
func (c *Client) ReplaceImage(ctx context.Context, m protocol.Meta, from, path, snapshot string) error {
	req := &wirepb.ReplaceImageRequest{Meta: metaOut(m), From: []byte(from), Path: []byte(path),
		Snapshot: []byte(snapshot)}
	return c.call(ctx, "replace "+path, layouts.ReplaceImage, req)
}

// AdoptSnapshot makes an image a part of a snapshot.
func (c *Client) AdoptSnapshot(ctx context.Context, m protocol.Meta, from, name, path string, taken int64) error {
	req := &wirepb.AdoptSnapshotRequest{Meta: metaOut(m), From: []byte(from), Name: []byte(name), Path: []byte(path),
		Taken: taken}
	return c.call(ctx, "adopt snapshot "+name, layouts.AdoptSnapshot, req)
}

// Diff returns the ranges of an image that differ between two snapshots.
func (c *Client) Diff(ctx context.Context, path, from, to string) (changed []layout.Range, err error) {
	req := &wirepb.DiffRequest{Path: []byte(path), From: []byte(from), To: []byte(to)}
	err = c.stream(ctx, "diff "+path, layouts.Diff, req, func(p *wirepb.DiffPage) {
		for _, r := range p.GetChanged() {
			changed = append(changed, layout.Range{Off: r.GetOff(), Len: r.GetLen()})
		}
	})
	if err != nil {
		return nil, err
	}
	return changed, nil
}

func snapshotOut(s protocol.Snapshot) *wirepb.ImageSnapshot {
	return &wirepb.ImageSnapshot{Name: []byte(s.Name), Path: []byte(s.Path), Id: uint64(s.ID), Set: uint64(s.Set),
		Size: s.Size, Exclusive: s.Exclusive, TakenNs: s.Taken, HoldNs: s.Hold,
		Unfinished: s.Unfinished, Stalled: []byte(s.Stalled), Unmeasured: s.Unmeasured,
		LastExclusive: s.LastExclusive, LastMeasuredNs: s.LastMeasured,
		CopyBeforeWrite: s.CopyBeforeWrite, Damaged: []byte(s.Damaged), Unexamined: s.Unexamined,
		Unverified: s.Unverified, BadBlock: s.BadBlock}
}

func snapshotIn(m *wirepb.ImageSnapshot) protocol.Snapshot {
	return protocol.Snapshot{Name: string(m.GetName()), Path: string(m.GetPath()), ID: protocol.ImageID(m.GetId()),
		Set: protocol.ImageID(m.GetSet()), Size: m.GetSize(), Exclusive: m.GetExclusive(), Taken: m.GetTakenNs(),
		Hold: m.GetHoldNs(), Unfinished: m.GetUnfinished(), Stalled: string(m.GetStalled()),
		Unmeasured: m.GetUnmeasured(), LastExclusive: m.GetLastExclusive(), LastMeasured: m.GetLastMeasuredNs(),
		CopyBeforeWrite: m.GetCopyBeforeWrite(), Damaged: string(m.GetDamaged()), Unexamined: m.GetUnexamined(),
		Unverified: m.GetUnverified(), BadBlock: m.GetBadBlock()}
}
