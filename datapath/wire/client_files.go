package wire

import (
	"context"
	"errors"

	"golang.org/x/sys/unix"

	"lunar/datapath/protocol"
	"lunar/datapath/wire/wirepb"
)

// File returns the metadata of the entry at path.
func (c *Client) File(ctx context.Context, path string) (f protocol.File, err error) {
	err = c.do(ctx, "look at "+path, func(ctx context.Context, api wirepb.LayoutsClient) error {
		m, err := api.GetFile(ctx, &wirepb.FileRequest{Path: []byte(path)})
		f = fileIn(m)
		return err
	})
	return f, err
}

// Folder lists the entries of a folder.
func (c *Client) Folder(ctx context.Context, path string) (all []protocol.File, err error) {
	err = c.do(ctx, "list "+path, func(ctx context.Context, api wirepb.LayoutsClient) error {
		stream, err := api.ListFolder(ctx, &wirepb.FileRequest{Path: []byte(path)})
		if err != nil {
			return err
		}
		return drain(stream.Recv, func(p *wirepb.FilePage) {
			for _, f := range p.GetFiles() {
				all = append(all, fileIn(f))
			}
		})
	})
	if err != nil {
		return nil, err
	}
	return all, nil
}

// Recovered describes the images in lost+found.
func (c *Client) Recovered(ctx context.Context) (all []protocol.RecoveredImage, err error) {
	err = c.do(ctx, "list the recovered images", func(ctx context.Context, api wirepb.LayoutsClient) error {
		stream, err := api.ListRecovered(ctx, &wirepb.ListRequest{})
		if err != nil {
			return err
		}
		return drain(stream.Recv, func(m *wirepb.RecoveredImage) {
			all = append(all, protocol.RecoveredImage{
				Stat: statIn(m.GetStat()), Origin: string(m.GetOrigin()), Disk: string(m.GetDisk()),
			})
		})
	})
	if err != nil && !errors.Is(err, unix.EOPNOTSUPP) { // Until 0.10: a 0.8 coordinator lacks the call.
		return nil, err
	}
	return all, nil
}

// MakeFile creates an empty image, a folder or a symbolic link.
func (c *Client) MakeFile(ctx context.Context, m protocol.Meta, path string, n protocol.NewFile) error {
	return c.do(ctx, "make "+path, func(ctx context.Context, api wirepb.LayoutsClient) error {
		_, err := api.MakeFile(ctx, &wirepb.MakeFileRequest{Meta: metaOut(m), Path: []byte(path),
			Mode: n.Mode, Uid: n.UID, Gid: n.GID, Target: []byte(n.Target)})
		return err
	})
}

// RemoveFile removes an image, an empty folder or a symbolic link.
func (c *Client) RemoveFile(ctx context.Context, m protocol.Meta, path string) error {
	return c.do(ctx, "remove "+path, func(ctx context.Context, api wirepb.LayoutsClient) error {
		_, err := api.RemoveFile(ctx, &wirepb.RemoveFileRequest{Meta: metaOut(m), Path: []byte(path)})
		return err
	})
}

// MoveFile gives an image, a folder or a symbolic link another path.
func (c *Client) MoveFile(ctx context.Context, m protocol.Meta, from, to string, replace bool) error {
	return c.do(ctx, "move "+from, func(ctx context.Context, api wirepb.LayoutsClient) error {
		_, err := api.MoveFile(ctx, &wirepb.MoveFileRequest{Meta: metaOut(m), From: []byte(from), To: []byte(to), Replace: replace})
		return err
	})
}

// ChangeFile changes permissions, owners and times.
func (c *Client) ChangeFile(ctx context.Context, m protocol.Meta, path string, n protocol.FileChange) error {
	return c.do(ctx, "change "+path, func(ctx context.Context, api wirepb.LayoutsClient) error {
		_, err := api.ChangeFile(ctx, &wirepb.ChangeFileRequest{Meta: metaOut(m), Path: []byte(path),
			Mode: n.Mode, Uid: n.UID, Gid: n.GID, AccessedNs: n.Accessed, ModifiedNs: n.Modified})
		return err
	})
}

// Attribute returns the value of an extended attribute.
func (c *Client) Attribute(ctx context.Context, path, name string) (value []byte, err error) {
	err = c.do(ctx, "read an attribute of "+path, func(ctx context.Context, api wirepb.LayoutsClient) error {
		m, err := api.GetAttribute(ctx, &wirepb.AttributeRequest{Path: []byte(path), Name: []byte(name)})
		value = m.GetValue()
		return err
	})
	return value, err
}

// Attributes lists the names of the extended attributes.
func (c *Client) Attributes(ctx context.Context, path string) (names []string, err error) {
	err = c.do(ctx, "list the attributes of "+path, func(ctx context.Context, api wirepb.LayoutsClient) error {
		m, err := api.ListAttributes(ctx, &wirepb.FileRequest{Path: []byte(path)})
		for _, name := range m.GetNames() {
			names = append(names, string(name))
		}
		return err
	})
	return names, err
}

// ChangeAttribute sets or removes an extended attribute.
func (c *Client) ChangeAttribute(ctx context.Context, m protocol.Meta, path string, a protocol.AttributeChange) error {
	return c.do(ctx, "change an attribute of "+path, func(ctx context.Context, api wirepb.LayoutsClient) error {
		_, err := api.ChangeAttribute(ctx, &wirepb.ChangeAttributeRequest{Meta: metaOut(m), Path: []byte(path),
			Name: []byte(a.Name), Value: a.Value, Remove: a.Remove, Create: a.Create, Exists: a.Exists})
		return err
	})
}
