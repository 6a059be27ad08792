package content

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"syscall"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/appliance/node/events"
	"lunar/appliance/node/export"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/clusterfs"
	"lunar/appliance/service/images"
	"lunar/datapath/coordinator"
	"lunar/datapath/protocol"
)

// Deps holds the arguments of NewTree.
type Deps struct {
	Log       *slog.Logger
	Counters  *events.Counters
	Changes   *operation.ChangeLock
	Events    *events.Recorder
	Volumes   *volumes.Table
	Holds     *volumes.Holds
	Exports   *export.Table
	Settings  *images.SettingsStore
	Followers *images.Followers
}

// Tree implements clusterfs.Tree with this node's volumes.
type Tree struct {
	deps Deps

	eventLimit  events.RateLimit // for creations, renames and deletions
	backupCache backupFileCache
}

// NewTree returns a Tree. It starts no goroutine.
func NewTree(d Deps) *Tree {
	return &Tree{deps: d}
}

// The errors that programs get for reserved paths.
var (
	errReserved = fmt.Errorf("the name is reserved by Lunar: %w", syscall.EPERM)
	errHidden   = fmt.Errorf("it is hidden: %w", syscall.ENOENT)
)

// Volumes implements clusterfs.Tree.
func (t *Tree) Volumes() []clusterfs.Volume {
	var out []clusterfs.Volume
	for _, v := range t.deps.Volumes.All() {
		out = append(out, clusterfs.Volume{ID: v.ID, Name: v.Name()})
	}
	if len(t.visibleBackups()) > 0 {
		out = append(out, clusterfs.Volume{ID: BackupFolder, Name: BackupFolder})
	}
	return out
}

// withVolume borrows the volume with that ID and runs call. It fails if the volume is off line.
func (t *Tree) withVolume(id string, call func(v *volumes.Volume, att *volumes.Attachment) error) error {
	if id == BackupFolder {
		return errReadOnly
	}
	v := t.deps.Volumes.ByID(id)
	if v == nil {
		return fmt.Errorf("the volume was ejected: %w", syscall.ENOENT)
	}
	att, release := v.Borrow()
	if att == nil {
		return fmt.Errorf("volume %s is not available: %s: %w", v.Name(), v.OfflineReason(), syscall.ENXIO)
	}
	defer release()
	return call(v, att)
}

// List implements clusterfs.Tree.
func (t *Tree) List(ctx context.Context, volume, folder string) (out []clusterfs.File, err error) {
	if volume == BackupFolder {
		return t.listBackups(ctx, folder)
	}
	if images.IsReserved(folder) {
		return nil, errHidden
	}
	err = t.withVolume(volume, func(_ *volumes.Volume, att *volumes.Attachment) error {
		all, err := att.IO.Folder(ctx, folder)
		for i := range all {
			if !images.IsReserved(all[i].Path) {
				out = append(out, fileOf(&all[i]))
			}
		}
		return err
	})
	return out, err
}

func fileOf(f *protocol.File) clusterfs.File {
	return clusterfs.File{Path: f.Path, ID: uint64(f.ID), Mode: f.Mode, UID: f.UID, GID: f.GID, Links: f.Links, Size: f.Size, Used: f.Used,
		Accessed: time.Unix(0, f.Accessed), Modified: time.Unix(0, f.Modified), Changed: time.Unix(0, f.Changed), Target: f.Target}
}

// Stat implements clusterfs.Tree.
func (t *Tree) Stat(ctx context.Context, volume, path string) (out clusterfs.File, err error) {
	if volume == BackupFolder {
		return t.statBackup(ctx, path)
	}
	if images.IsReserved(path) {
		return out, errHidden
	}
	err = t.withVolume(volume, func(_ *volumes.Volume, att *volumes.Attachment) error {
		f, err := att.IO.File(ctx, path)
		out = fileOf(&f)
		return err
	})
	return out, err
}

// Space implements clusterfs.Tree.
func (t *Tree) Space(ctx context.Context, volume string) (out clusterfs.Space, err error) {
	if volume == BackupFolder {
		return out, nil
	}
	err = t.withVolume(volume, func(_ *volumes.Volume, att *volumes.Attachment) error {
		s, err := att.IO.Space(ctx)
		out = clusterfs.Space{Size: s.Size, Free: s.Free}
		return err
	})
	return out, err
}

// Make implements clusterfs.Tree.
func (t *Tree) Make(ctx context.Context, volume, path string, n clusterfs.NewFile) error {
	if images.IsReserved(path) {
		return errReserved
	}
	return t.withVolume(volume, func(v *volumes.Volume, att *volumes.Attachment) error {
		err := att.IO.MakeFile(ctx, path, protocol.NewFile(n))
		t.recordChange(ctx, v, "create", n.Mode, path, "was made", err)
		return err
	})
}

// recordChange records a change of an image as an event, unless err is set. For a folder it records
// only a rename, which renames the images in it.
func (t *Tree) recordChange(ctx context.Context, v *volumes.Volume, what string, mode uint32, path, done string, err error) {
	kind := "image"
	if mode&syscall.S_IFMT == syscall.S_IFDIR && what == "rename" {
		kind = "folder"
	} else if mode&syscall.S_IFMT != syscall.S_IFREG {
		return
	}
	if err != nil {
		return
	}
	name := v.Name()
	e := records.Event{Kind: kind + "." + what, Volume: name, Text: fmt.Sprintf("%s %s/%s %s", kind, name, path, done)}
	if t.eventLimit.Allow(time.Now()) {
		t.deps.Events.RecordAsync(ctx, e)
		return
	}
	t.deps.Counters.CountEvent(e.Kind)
	t.deps.Log.Debug(e.Text, "event", e.Kind, "volume", e.Volume)
}

// Rename implements clusterfs.Tree.
func (t *Tree) Rename(ctx context.Context, volume, from, to string, replace bool) error {
	if images.IsReserved(to) {
		return errReserved
	}
	return t.changeUnmapped(ctx, volume, from, func(v *volumes.Volume, att *volumes.Attachment, f *protocol.File) error {
		if err := errors.Join(t.deps.Exports.CheckNotMapped(v, to),
			t.deps.Exports.CheckNoSnapshotMapped(v, from)); err != nil {
			return errors.Join(err, syscall.EBUSY)
		}
		err := att.IO.MoveFile(ctx, from, f.ID, to, replace)
		if err == nil {
			t.deps.Followers.Renamed(ctx, images.Rename{Volume: v, From: from, To: to, ByProgram: true})
		}
		t.recordChange(ctx, v, "rename", f.Mode, from, "is now "+v.Name()+"/"+to, err)
		return err
	})
}

// Delete implements clusterfs.Tree.
func (t *Tree) Delete(ctx context.Context, volume, path string) error {
	return t.changeUnmapped(ctx, volume, path, func(v *volumes.Volume, att *volumes.Attachment, f *protocol.File) error {
		err := att.IO.RemoveFile(ctx, path, f.ID)
		if err == nil {
			t.deps.Settings.Deleted(ctx, v, path)
		}
		t.recordChange(ctx, v, "delete", f.Mode, path, "was deleted", err)
		return err
	})
}

// Change implements clusterfs.Tree.
func (t *Tree) Change(ctx context.Context, volume, path string, id uint64, c clusterfs.Change) error {
	if images.IsReserved(path) {
		return errHidden
	}
	return t.withVolume(volume, func(_ *volumes.Volume, att *volumes.Attachment) error {
		return att.IO.ChangeFile(ctx, path, protocol.ImageID(id), protocol.FileChange{Mode: c.Mode, UID: c.UID, GID: c.GID,
			Accessed: nanoseconds(c.Accessed), Modified: nanoseconds(c.Modified)})
	})
}

func nanoseconds(t *time.Time) *int64 {
	if t == nil {
		return nil
	}
	return new(t.UnixNano())
}

// isOwnAttribute reports whether programs can neither see nor set an attribute.
func isOwnAttribute(name string) bool {
	return name == coordinator.DiskAttribute || name == images.ThinAttribute || name == images.RestoredAttribute ||
		name == images.PlacesAttribute || name == coordinator.SupersededAttribute
}

// Attribute implements clusterfs.Tree.
func (t *Tree) Attribute(ctx context.Context, volume, path, name string) (value []byte, err error) {
	if volume == BackupFolder || isOwnAttribute(name) {
		return nil, syscall.ENODATA
	}
	err = t.withVolume(volume, func(_ *volumes.Volume, att *volumes.Attachment) error {
		value, err = att.IO.Attribute(ctx, path, name)
		return err
	})
	return value, err
}

// Attributes implements clusterfs.Tree.
func (t *Tree) Attributes(ctx context.Context, volume, path string) (names []string, err error) {
	if volume == BackupFolder {
		return nil, nil
	}
	err = t.withVolume(volume, func(_ *volumes.Volume, att *volumes.Attachment) error {
		names, err = att.IO.Attributes(ctx, path)
		return err
	})
	return slices.DeleteFunc(names, isOwnAttribute), err
}

// SetAttribute implements clusterfs.Tree.
func (t *Tree) SetAttribute(ctx context.Context, volume, path string, id uint64, a clusterfs.Attribute) error {
	if isOwnAttribute(a.Name) {
		return errReserved
	}
	if images.IsReserved(path) {
		return errHidden
	}
	return t.withVolume(volume, func(_ *volumes.Volume, att *volumes.Attachment) error {
		return att.IO.ChangeAttribute(ctx, path, protocol.ImageID(id), protocol.AttributeChange(a))
	})
}

// changeUnmapped runs call on the file at path, under the change lock. It refuses if a LUN, even an
// unavailable one, maps that file or an image below it.
func (t *Tree) changeUnmapped(
	ctx context.Context, volume, path string,
	call func(v *volumes.Volume, att *volumes.Attachment, f *protocol.File) error,
) error {
	if images.IsReserved(path) {
		return errHidden
	}
	end, err := t.deps.Changes.Acquire(ctx)
	if err != nil {
		return errors.Join(err, syscall.EBUSY)
	}
	defer end()
	return t.withVolume(volume, func(v *volumes.Volume, att *volumes.Attachment) error {
		if err := t.deps.Exports.CheckNotMapped(v, path); err != nil {
			return errors.Join(err, syscall.EBUSY)
		}
		f, err := att.IO.File(ctx, path)
		if err != nil {
			return err
		}
		return call(v, att, &f)
	})
}

// Resize implements clusterfs.Tree.
func (t *Tree) Resize(ctx context.Context, volume, path string, size int64) error {
	err := t.withVolume(volume, func(_ *volumes.Volume, att *volumes.Attachment) error { return att.IO.Resize(ctx, path, size, true) })
	if err != nil {
		return err
	}
	t.deps.Exports.CheckUnitSize(volume, path)
	return nil
}

// Open implements clusterfs.Tree.
func (t *Tree) Open(ctx context.Context, volume, path string) (out clusterfs.Image, err error) {
	if volume == BackupFolder {
		im, err := t.openBackup(ctx, path)
		if err != nil {
			return nil, err
		}
		return im, nil
	}
	err = t.withVolume(volume, func(_ *volumes.Volume, att *volumes.Attachment) error {
		im, err := att.IO.OpenImage(ctx, path)
		if err == nil {
			out = im
		}
		return err
	})
	return out, err
}
