package wire

import (
	"context"
	"errors"

	"golang.org/x/sys/unix"

	"lunar/datapath/protocol"
	"lunar/datapath/wire/wirepb"
)

// File returns the metadata of the entry at path.
func (c *Client) File(ctx context.Context, path string) (protocol.File, error) {
	m, err := c.ask(ctx, "look at "+path, layouts.GetFile, &wirepb.FileRequest{Path: []byte(path)})
	return fileIn(m), err
}

// Folder lists the entries of a folder.
func (c *Client) Folder(ctx context.Context, path string) (all []protocol.File, err error) {
	req := &wirepb.FileRequest{Path: []byte(path)}
	err = c.stream(ctx, "list "+path, layouts.ListFolder, req, func(p *wirepb.FilePage) {
		for _, f := range p.GetFiles() {
			all = append(all, fileIn(f))
		}
	})
	if err != nil {
		return nil, err
	}
	return all, nil
}

// Recovered describes the images in lost+found.
func (c *Client) Recovered(ctx context.Context) (all []protocol.RecoveredImage, err error) {
	req := &wirepb.ListRequest{}
	err = c.stream(ctx, "list the recovered images", layouts.ListRecovered, req, func(m *wirepb.RecoveredImage) {
		all = append(all, protocol.RecoveredImage{
			Stat: statIn(m.GetStat()), Origin: string(m.GetOrigin()), Disk: string(m.GetDisk()),
		})
	})
	if err != nil && !errors.Is(err, unix.EOPNOTSUPP) { // Until 0.10: a 0.8 coordinator lacks the call.
		return nil, err
	}
	return all, nil
}

// MakeFile creates an empty image, a folder or a symbolic link.
func (c *Client) MakeFile(ctx context.Context, m protocol.Meta, path string, n protocol.NewFile) error {
	req := &wirepb.MakeFileRequest{Meta: metaOut(m), Path: []byte(path),
		Mode: n.Mode, Uid: n.UID, Gid: n.GID, Target: []byte(n.Target)}
	return c.call(ctx, "make "+path, layouts.MakeFile, req)
}

// RemoveFile removes an image, an empty folder or a symbolic link.
func (c *Client) RemoveFile(ctx context.Context, m protocol.Meta, path string) error {
	req := &wirepb.RemoveFileRequest{Meta: metaOut(m), Path: []byte(path)}
	return c.call(ctx, "remove "+path, layouts.RemoveFile, req)
}

// MoveFile gives an image, a folder or a symbolic link another path.
func (c *Client) MoveFile(ctx context.Context, m protocol.Meta, from, to string, replace bool) error {
	req := &wirepb.MoveFileRequest{Meta: metaOut(m), From: []byte(from), To: []byte(to), Replace: replace}
	return c.call(ctx, "move "+from, layouts.MoveFile, req)
}

// ChangeFile changes permissions, owners and times.
func (c *Client) ChangeFile(ctx context.Context, m protocol.Meta, path string, n protocol.FileChange) error {
	req := &wirepb.ChangeFileRequest{Meta: metaOut(m), Path: []byte(path),
		Mode: n.Mode, Uid: n.UID, Gid: n.GID, AccessedNs: n.Accessed, ModifiedNs: n.Modified}
	return c.call(ctx, "change "+path, layouts.ChangeFile, req)
}

// Attribute returns the value of an extended attribute.
func (c *Client) Attribute(ctx context.Context, path, name string) ([]byte, error) {
	req := &wirepb.AttributeRequest{Path: []byte(path), Name: []byte(name)}
	m, err := c.ask(ctx, "read an attribute of "+path, layouts.GetAttribute, req)
	return m.GetValue(), err
}

// Attributes lists the names of the extended attributes.
func (c *Client) Attributes(ctx context.Context, path string) (names []string, err error) {
	req := &wirepb.FileRequest{Path: []byte(path)}
	m, err := c.ask(ctx, "list the attributes of "+path, layouts.ListAttributes, req)
	for _, name := range m.GetNames() {
		names = append(names, string(name))
	}
	return names, err
}

// ChangeAttribute sets or removes an extended attribute.
func (c *Client) ChangeAttribute(ctx context.Context, m protocol.Meta, path string, a protocol.AttributeChange) error {
	req := &wirepb.ChangeAttributeRequest{Meta: metaOut(m), Path: []byte(path),
		Name: []byte(a.Name), Value: a.Value, Remove: a.Remove, Create: a.Create, Exists: a.Exists}
	return c.call(ctx, "change an attribute of "+path, layouts.ChangeAttribute, req)
}
