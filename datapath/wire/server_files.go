package wire

import (
	"context"

	"lunar/datapath/protocol"
	"lunar/datapath/wire/wirepb"
)

// GetFile implements the service.
func (sv *Server) GetFile(ctx context.Context, m *wirepb.FileRequest) (*wirepb.File, error) {
	s, err := sessionOf(ctx)
	if err != nil {
		return nil, err
	}
	f, err := s.coord.File(ctx, string(m.GetPath()))
	if err != nil {
		return nil, err
	}
	return fileOut(&f), nil
}

// ListFolder implements the service.
func (sv *Server) ListFolder(m *wirepb.FileRequest, stream wirepb.Layouts_ListFolderServer) error {
	s, err := sessionOf(stream.Context())
	if err != nil {
		return err
	}
	all, err := s.coord.Folder(stream.Context(), string(m.GetPath()))
	if err != nil {
		return err
	}
	return sendPages(stream, all, statPageSize, func(page *wirepb.FilePage, f protocol.File) {
		page.Files = append(page.Files, fileOut(&f))
	})
}

// ListRecovered implements the service.
func (sv *Server) ListRecovered(_ *wirepb.ListRequest, stream wirepb.Layouts_ListRecoveredServer) error {
	s, err := sessionOf(stream.Context())
	if err != nil {
		return err
	}
	all, err := s.coord.Recovered(stream.Context())
	if err != nil {
		return err
	}
	for _, r := range all {
		m := &wirepb.RecoveredImage{Stat: statOut(r.Stat), Origin: []byte(r.Origin), Disk: []byte(r.Disk)}
		if err := stream.Send(m); err != nil {
			return err
		}
	}
	return nil
}

// MakeFile implements the service.
func (sv *Server) MakeFile(ctx context.Context, m *wirepb.MakeFileRequest) (*wirepb.Done, error) {
	return runChange(ctx, m.GetMeta(), func(s *nodeSession, meta protocol.Meta) error {
		n := protocol.NewFile{Mode: m.GetMode(), UID: m.GetUid(), GID: m.GetGid(), Target: string(m.GetTarget())}
		return s.coord.MakeFile(ctx, meta, string(m.GetPath()), n)
	})
}

// RemoveFile implements the service.
func (sv *Server) RemoveFile(ctx context.Context, m *wirepb.RemoveFileRequest) (*wirepb.Done, error) {
	return runChange(ctx, m.GetMeta(), func(s *nodeSession, meta protocol.Meta) error {
		return s.coord.RemoveFile(ctx, meta, string(m.GetPath()))
	})
}

// MoveFile implements the service.
func (sv *Server) MoveFile(ctx context.Context, m *wirepb.MoveFileRequest) (*wirepb.Done, error) {
	return runChange(ctx, m.GetMeta(), func(s *nodeSession, meta protocol.Meta) error {
		return s.coord.MoveFile(ctx, meta, string(m.GetFrom()), string(m.GetTo()), m.GetReplace())
	})
}

// ChangeFile implements the service.
func (sv *Server) ChangeFile(ctx context.Context, m *wirepb.ChangeFileRequest) (*wirepb.Done, error) {
	return runChange(ctx, m.GetMeta(), func(s *nodeSession, meta protocol.Meta) error {
		n := protocol.FileChange{Mode: m.Mode, UID: m.Uid, GID: m.Gid, Accessed: m.AccessedNs, Modified: m.ModifiedNs}
		return s.coord.ChangeFile(ctx, meta, string(m.GetPath()), n)
	})
}

// GetAttribute implements the service.
func (sv *Server) GetAttribute(ctx context.Context, m *wirepb.AttributeRequest) (*wirepb.AttributeReply, error) {
	s, err := sessionOf(ctx)
	if err != nil {
		return nil, err
	}
	value, err := s.coord.Attribute(ctx, string(m.GetPath()), string(m.GetName()))
	if err != nil {
		return nil, err
	}
	return &wirepb.AttributeReply{Value: value}, nil
}

// ListAttributes implements the service.
func (sv *Server) ListAttributes(ctx context.Context, m *wirepb.FileRequest) (*wirepb.AttributesReply, error) {
	s, err := sessionOf(ctx)
	if err != nil {
		return nil, err
	}
	names, err := s.coord.Attributes(ctx, string(m.GetPath()))
	if err != nil {
		return nil, err
	}
	out := &wirepb.AttributesReply{}
	for _, name := range names {
		out.Names = append(out.Names, []byte(name))
	}
	return out, nil
}

// ChangeAttribute implements the service.
func (sv *Server) ChangeAttribute(ctx context.Context, m *wirepb.ChangeAttributeRequest) (*wirepb.Done, error) {
	return runChange(ctx, m.GetMeta(), func(s *nodeSession, meta protocol.Meta) error {
		a := protocol.AttributeChange{Name: string(m.GetName()), Value: m.GetValue(),
			Remove: m.GetRemove(), Create: m.GetCreate(), Exists: m.GetExists()}
		return s.coord.ChangeAttribute(ctx, meta, string(m.GetPath()), a)
	})
}

func fileOut(f *protocol.File) *wirepb.File {
	return &wirepb.File{Path: []byte(f.Path), Id: uint64(f.ID), Mode: f.Mode, Uid: f.UID,
		Gid: f.GID, Links: f.Links, Size: f.Size, Used: f.Used,
		AccessedNs: f.Accessed, ModifiedNs: f.Modified, ChangedNs: f.Changed, Target: []byte(f.Target)}
}

func fileIn(m *wirepb.File) protocol.File {
	return protocol.File{Path: string(m.GetPath()), ID: protocol.ImageID(m.GetId()),
		Mode: m.GetMode(), UID: m.GetUid(), GID: m.GetGid(), Links: m.GetLinks(),
		Size: m.GetSize(), Used: m.GetUsed(), Accessed: m.GetAccessedNs(), Modified: m.GetModifiedNs(),
		Changed: m.GetChangedNs(), Target: string(m.GetTarget())}
}
