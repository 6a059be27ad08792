package members

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/internal/durable"
)

// markSuffixFile exists in a state directory into which another machine's standalone database was restored.
const markSuffixFile = "mark-suffix"

// MarkID returns the ID with which this node marks its disks. That is the OwnerID, followed by a random suffix if the
// database was restored from another state directory, whose machine may return.
func (k *Keyring) MarkID() string {
	if suffix := k.markSuffix.Load(); suffix != nil {
		return k.OwnerID() + "-" + *suffix
	}
	return k.OwnerID()
}

// SharesDatabase reports whether id is the MarkID of any machine that has had this database.
func (k *Keyring) SharesDatabase(id string) bool {
	owner, _, _ := strings.Cut(id, "-")
	return owner == k.OwnerID()
}

func (k *Keyring) loadMarkSuffix(dir string) error {
	text, err := os.ReadFile(filepath.Join(dir, markSuffixFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	k.markSuffix.Store(new(strings.TrimSpace(string(text))))
	return nil
}

// renewMarkSuffix changes the MarkID, unless the state directory already has the saved key. It must precede the
// installation of that key, or a restore that is interrupted and repeated would keep the other machine's ID.
func renewMarkSuffix(dir string, head *saveHeader) error {
	key, _ := os.ReadFile(filepath.Join(dir, secretFile)) // a new ID is always safe
	if head.Cluster != "" || bytes.Equal(key, head.Secret) {
		return nil
	}
	return durable.ReplaceFile(filepath.Join(dir, markSuffixFile), []byte(store.NewID()), durable.Private)
}

// noteRestoredVolumes sets Restored in the record of every volume.
func (mgr *Manager) noteRestoredVolumes(ctx context.Context) error {
	volumes, err := mgr.catalog.Volumes(ctx)
	if err != nil {
		return err
	}
	for i := range volumes {
		_, err := mgr.catalog.UpdateVolume(ctx, volumes[i].ID, func(v *records.Volume) error {
			v.Restored = true
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}
