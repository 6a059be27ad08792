package volume

import (
	"context"

	"lunar/datapath/protocol"
)

// File describes the entry at path; "" is the root folder.
func (v *Volume) File(ctx context.Context, path string) (f protocol.File, err error) {
	v.countMetadata(0)
	err = v.call(ctx, func(ctx context.Context, t *term, _ bool) error {
		f, err = t.c.File(ctx, path)
		return err
	})
	return f, err
}

// Folder describes the entries of a folder.
func (v *Volume) Folder(ctx context.Context, path string) (all []protocol.File, err error) {
	v.countMetadata(0)
	err = v.call(ctx, func(ctx context.Context, t *term, _ bool) error {
		all, err = t.c.Folder(ctx, path)
		return err
	})
	return all, err
}

// Recovered describes the images that a repair has moved to lost+found. Rename puts such an image back.
func (v *Volume) Recovered(ctx context.Context) (all []protocol.RecoveredImage, err error) {
	v.countMetadata(0)
	err = v.call(ctx, func(ctx context.Context, t *term, _ bool) error {
		all, err = t.c.Recovered(ctx)
		return err
	})
	return all, err
}

// MakeFile makes an empty image, a folder or a symbolic link in an existing folder.
func (v *Volume) MakeFile(ctx context.Context, path string, n protocol.NewFile) error {
	return v.changeOnce(ctx, protocol.Meta{}, func(ctx context.Context, c protocol.Coordinator, m protocol.Meta) error {
		return c.MakeFile(ctx, m, path, n)
	})
}

// RemoveFile removes an image that is not open anywhere, an empty folder or a symbolic link. id is
// the File's ID, by which a retry recognizes it.
func (v *Volume) RemoveFile(ctx context.Context, path string, id protocol.ImageID) error {
	return v.changeOnce(ctx, protocol.Meta{Image: id}, func(ctx context.Context, c protocol.Coordinator, m protocol.Meta) error {
		return c.RemoveFile(ctx, m, path)
	})
}

// MoveFile renames the entry at from, which must have that ID. No image in it may be open on any
// node.
func (v *Volume) MoveFile(ctx context.Context, from string, id protocol.ImageID, to string, replace bool) error {
	return v.changeOnce(ctx, protocol.Meta{Image: id}, func(ctx context.Context, c protocol.Coordinator, m protocol.Meta) error {
		return c.MoveFile(ctx, m, from, to, replace)
	})
}

// ChangeFile changes the permissions, owners and times of the entry at path if it has that ID; 0
// matches any.
func (v *Volume) ChangeFile(ctx context.Context, path string, id protocol.ImageID, n protocol.FileChange) error {
	return v.changeOnce(ctx, protocol.Meta{Image: id}, func(ctx context.Context, c protocol.Coordinator, m protocol.Meta) error {
		return c.ChangeFile(ctx, m, path, n)
	})
}

// Attribute returns the value of an extended attribute.
func (v *Volume) Attribute(ctx context.Context, path, name string) (value []byte, err error) {
	v.countMetadata(0)
	err = v.call(ctx, func(ctx context.Context, t *term, _ bool) error {
		value, err = t.c.Attribute(ctx, path, name)
		return err
	})
	return value, err
}

// Attributes lists the names of the extended attributes.
func (v *Volume) Attributes(ctx context.Context, path string) (names []string, err error) {
	v.countMetadata(0)
	err = v.call(ctx, func(ctx context.Context, t *term, _ bool) error {
		names, err = t.c.Attributes(ctx, path)
		return err
	})
	return names, err
}

// ChangeAttribute sets or removes an extended attribute of the entry at path if it has that ID; 0
// matches any.
func (v *Volume) ChangeAttribute(ctx context.Context, path string, id protocol.ImageID, a protocol.AttributeChange) error {
	return v.changeOnce(ctx, protocol.Meta{Image: id}, func(ctx context.Context, c protocol.Coordinator, m protocol.Meta) error {
		return c.ChangeAttribute(ctx, m, path, a)
	})
}
