package content

import (
	"context"
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"path"
	"strings"
	"sync"
	"syscall"
	"time"

	"lunar/appliance/cluster/elections"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/clusterfs"
	"lunar/datapath/protocol"
	"lunar/datapath/volume"
)

// BackupFolder is the read-only folder in which every node shows the images of running backups, as
// ID/PATH.
const BackupFolder = ".backup"

// visibleBackup is a backup of any node, with its volume.
type visibleBackup struct {
	v      *volumes.Volume
	record elections.Backup
}

// visibleBackups returns the running backups in this node's last known view.
func (t *Tree) visibleBackups() (out []visibleBackup) {
	for _, v := range t.deps.Volumes.All() {
		for _, h := range volumes.Backups(t.deps.Holds.Of(v.ID)) {
			if h.Backup.To == "" {
				out = append(out, visibleBackup{v, *h.Backup})
			}
		}
	}
	return out
}

// findBackupImage finds the backup and the image that a path of BackupFolder names.
func (t *Tree) findBackupImage(at string) (visibleBackup, string, error) {
	id, path, _ := strings.Cut(at, "/")
	for _, b := range t.visibleBackups() {
		if b.record.ID == id {
			return b, path, nil
		}
	}
	return visibleBackup{}, "", fmt.Errorf("%s does not belong to a backup in progress: %w", at, syscall.ENOENT)
}

// backupFiles returns a backup's images. They never change, so the list is cached.
func (t *Tree) backupFiles(ctx context.Context, b visibleBackup) ([]clusterfs.File, error) {
	cache := &t.backupCache
	if files := cache.get(b.record.ID); files != nil {
		return files, nil
	}
	files := []clusterfs.File{}
	err := t.withVolume(b.v.ID, func(v *volumes.Volume, att *volumes.Attachment) error {
		all, err := att.IO.SnapshotEntries(ctx)
		for i := range all {
			if s := &all[i]; s.Name == b.record.Served() {
				taken := time.Unix(0, s.Taken)
				files = append(files, clusterfs.File{
					Path: b.record.ID + "/" + s.Path, ID: backupFileID(v.ID, s.ID), Mode: syscall.S_IFREG | 0o600, Size: s.Size,
					Accessed: taken, Modified: taken, Changed: taken,
				})
			}
		}
		return err
	})
	if err == nil && len(files) > 0 {
		cache.put(b.record.ID, files)
	}
	return files, err
}

// backupFileID hashes a volume's ID and an image's into a file ID that is valid across volumes.
func backupFileID(volumeID string, id protocol.ImageID) uint64 {
	h := fnv.New64a()
	_, _ = h.Write([]byte(volumeID))
	_, _ = h.Write(binary.LittleEndian.AppendUint64(nil, uint64(id)))
	return h.Sum64()
}

// backupDir describes a folder of BackupFolder.
func backupDir(at string) clusterfs.File {
	return clusterfs.File{Path: at, ID: backupFileID(at, 0), Mode: syscall.S_IFDIR | 0o755, Links: 2}
}

// listBackups lists the entries of a folder in BackupFolder.
func (t *Tree) listBackups(ctx context.Context, folder string) (out []clusterfs.File, err error) {
	var all []clusterfs.File
	for _, b := range t.visibleBackups() {
		files, err := t.backupFiles(ctx, b)
		if err != nil {
			return nil, err
		}
		all = append(all, files...)
	}
	seen := map[string]bool{}
	for i := range all {
		below := all[i].Path
		if folder != "" {
			var in bool
			if below, in = strings.CutPrefix(below, folder+"/"); !in {
				continue
			}
		}
		name, _, deeper := strings.Cut(below, "/")
		switch {
		case !deeper:
			out = append(out, all[i])
		case !seen[name]:
			seen[name] = true
			out = append(out, backupDir(path.Join(folder, name)))
		}
	}
	return out, nil
}

// statBackup describes an image or a folder of BackupFolder.
func (t *Tree) statBackup(ctx context.Context, at string) (clusterfs.File, error) {
	if at == "" {
		return backupDir(at), nil
	}
	b, _, err := t.findBackupImage(at)
	if err != nil {
		return clusterfs.File{}, err
	}
	files, err := t.backupFiles(ctx, b)
	if err != nil {
		return clusterfs.File{}, err
	}
	for i := range files {
		switch f := &files[i]; {
		case f.Path == at:
			return *f, nil
		case strings.HasPrefix(f.Path, at+"/"):
			return backupDir(at), nil
		}
	}
	return clusterfs.File{}, fmt.Errorf("%s: %w", at, syscall.ENOENT)
}

// openBackup opens an image of a backup.
func (t *Tree) openBackup(ctx context.Context, at string) (out *volume.Image, err error) {
	b, path, err := t.findBackupImage(at)
	if err != nil {
		return nil, err
	}
	err = t.withVolume(b.v.ID, func(_ *volumes.Volume, att *volumes.Attachment) (err error) {
		out, err = att.IO.OpenImage(ctx, protocol.SnapshotPath(b.record.Served(), path))
		return err
	})
	return out, err
}

// errReadOnly refuses a change below BackupFolder.
var errReadOnly = fmt.Errorf("a backup is read-only: %w", syscall.EROFS)

// backupFileCache remembers the images of backups, which never change. The zero value is ready.
type backupFileCache struct {
	mu   sync.Mutex                  // guards byID
	byID map[string][]clusterfs.File // by the ID of a backup of any node
}

// get returns a backup's images, or nil if they are not cached.
func (b *backupFileCache) get(id string) []clusterfs.File {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.byID[id]
}

// maxCachedBackups bounds the cache, which is emptied when it is full.
const maxCachedBackups = 64

func (b *backupFileCache) put(id string, files []clusterfs.File) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.byID == nil || len(b.byID) >= maxCachedBackups {
		b.byID = map[string][]clusterfs.File{}
	}
	b.byID[id] = files
}
