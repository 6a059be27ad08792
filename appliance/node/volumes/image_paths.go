package volumes

import (
	"context"
	"errors"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/internal/terminal"
	"lunar/datapath/coordinator"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// CheckWholeSectors refuses a size that is no multiple of the sector size. Plain files may have
// such a size, but initiators and disk tools need whole sectors.
func (att *Attachment) CheckWholeSectors(image string, size int64) error {
	if unit := int64(max(layout.Sector, att.Device.LogicalBlock)); size%unit != 0 {
		return api.Errorf(api.Invalid, "image %s: bad size: %d is not a multiple of %d", image, size, unit).
			WithHint("`lunarctl image resize %s --size %d` corrects the size",
				terminal.ShellWord(image), (size/unit+1)*unit)
	}
	return nil
}

// ResolveImage returns the path by which a LUN opens an image or PATH@SNAPSHOT, and checks its
// size. An image with that literal name takes precedence over a snapshot.
func (att *Attachment) ResolveImage(ctx context.Context, volume, path string) (string, error) {
	st, err := att.IO.Stat(ctx, path)
	if err == nil {
		return path, att.CheckWholeSectors(volume+"/"+path, st.Size)
	}
	if !errors.Is(err, coordinator.ErrNotFound) || !strings.Contains(path, "@") {
		return "", err
	}
	s, err := att.SnapshotAt(ctx, path)
	if err != nil {
		return "", err
	}
	if s == nil {
		return "", api.Errorf(api.NotFound, "there is no image %s/%s, nor a snapshot of that name", volume, path).
			WithHint("`lunarctl snapshot list %s` shows the snapshots, `lunarctl image list %s` the images", volume, volume)
	}
	return protocol.SnapshotPath(s.Name, s.Path), att.CheckWholeSectors(volume+"/"+path, s.Size)
}

// SnapshotAt returns the snapshot that PATH@SNAPSHOT names. It returns nil if there is none, or if
// an image has that literal name.
func (att *Attachment) SnapshotAt(ctx context.Context, path string) (*protocol.Snapshot, error) {
	at := strings.LastIndexByte(path, '@')
	if at < 1 {
		return nil, nil
	}
	if _, err := att.IO.Stat(ctx, path); !errors.Is(err, coordinator.ErrNotFound) {
		return nil, err
	}
	all, err := att.IO.SnapshotEntries(ctx)
	for i := range all {
		if all[i].Path == path[:at] && all[i].Name == path[at+1:] {
			return &all[i], nil
		}
	}
	return nil, err
}

// Clone clones an image or PATH@SNAPSHOT. An image with that literal name takes precedence. With unverified, the
// snapshot may be unverified.
func (att *Attachment) Clone(ctx context.Context, from, to string, unverified bool) error {
	at := strings.LastIndexByte(from, '@')
	if at > 0 && protocol.CheckSnapshotName(from[at+1:]) == nil {
		if _, err := att.IO.Stat(ctx, from); errors.Is(err, coordinator.ErrNotFound) {
			return att.IO.CloneSnapshot(ctx, NameToRead(from[at+1:], unverified), from[:at], to)
		}
	}
	return att.IO.Clone(ctx, from, to)
}

// NameToRead returns the name by which a snapshot is cloned or opened. With unverified, the user has accepted that
// state.
func NameToRead(snapshot string, unverified bool) string {
	if unverified {
		return protocol.AcceptUnverified(snapshot)
	}
	return snapshot
}
