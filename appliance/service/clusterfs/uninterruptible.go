package clusterfs

import "context"

// uninterruptibleTree ignores cancellation, so each call ends within the volume's own limits. The
// kernel interrupts a call for every signal, and a name change abandoned halfway would have an
// unknown outcome.
type uninterruptibleTree struct{ tree Tree }

// Volumes implements Tree.
func (s uninterruptibleTree) Volumes() []Volume { return s.tree.Volumes() }

// List implements Tree.
func (s uninterruptibleTree) List(ctx context.Context, volume, folder string) ([]File, error) {
	return s.tree.List(context.WithoutCancel(ctx), volume, folder)
}

// Stat implements Tree.
func (s uninterruptibleTree) Stat(ctx context.Context, volume, path string) (File, error) {
	return s.tree.Stat(context.WithoutCancel(ctx), volume, path)
}

// Space implements Tree.
func (s uninterruptibleTree) Space(ctx context.Context, volume string) (Space, error) {
	return s.tree.Space(context.WithoutCancel(ctx), volume)
}

// Make implements Tree.
func (s uninterruptibleTree) Make(ctx context.Context, volume, path string, n NewFile) error {
	return s.tree.Make(context.WithoutCancel(ctx), volume, path, n)
}

// Rename implements Tree.
func (s uninterruptibleTree) Rename(ctx context.Context, volume, from, to string, replace bool) error {
	return s.tree.Rename(context.WithoutCancel(ctx), volume, from, to, replace)
}

// Delete implements Tree.
func (s uninterruptibleTree) Delete(ctx context.Context, volume, path string) error {
	return s.tree.Delete(context.WithoutCancel(ctx), volume, path)
}

// Change implements Tree.
func (s uninterruptibleTree) Change(ctx context.Context, volume, path string, id uint64, c Change) error {
	return s.tree.Change(context.WithoutCancel(ctx), volume, path, id, c)
}

// Resize implements Tree.
func (s uninterruptibleTree) Resize(ctx context.Context, volume, path string, size int64) error {
	return s.tree.Resize(context.WithoutCancel(ctx), volume, path, size)
}

// Open implements Tree.
func (s uninterruptibleTree) Open(ctx context.Context, volume, path string) (Image, error) {
	return s.tree.Open(context.WithoutCancel(ctx), volume, path)
}

// Attribute implements Tree.
func (s uninterruptibleTree) Attribute(ctx context.Context, volume, path, name string) ([]byte, error) {
	return s.tree.Attribute(context.WithoutCancel(ctx), volume, path, name)
}

// Attributes implements Tree.
func (s uninterruptibleTree) Attributes(ctx context.Context, volume, path string) ([]string, error) {
	return s.tree.Attributes(context.WithoutCancel(ctx), volume, path)
}

// SetAttribute implements Tree.
func (s uninterruptibleTree) SetAttribute(ctx context.Context, volume, path string, id uint64, a Attribute) error {
	return s.tree.SetAttribute(context.WithoutCancel(ctx), volume, path, id, a)
}
