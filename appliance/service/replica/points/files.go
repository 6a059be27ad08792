package points

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/cluster/store"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/setup"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/volume"
)

// The names in a replica's folder.
const (
	pointsFolder   = "points"
	plansFolder    = "plans"
	seedFolder     = "seed"
	promotedFolder = "promoted"
	tmpFolder      = "tmp"
	leftFile       = "left"
	recordFile     = "record"
	workPrefix     = "work-"
	releasePrefix  = "release-"
)

const (
	maxFileBytes = 4 * maxManifestBytes // leaves room for what this site adds
	tmpLifetime  = time.Hour
)

var errDamaged = errors.New("it is damaged")

func isAbsent(err error) bool { return errors.Is(err, fs.ErrNotExist) }

func ignoreAbsent(err error) error {
	if isAbsent(err) {
		return nil
	}
	return err
}

func isFolder(f *protocol.File) bool { return f.Mode&unix.S_IFMT == unix.S_IFDIR }

// groupFiles reads and writes the small files and the folders of a replica.
type groupFiles struct {
	*Replica
	att *volumes.Attachment
	io  *volume.Volume
}

func (g *groupFiles) sectorSize() int { return max(layout.Sector, g.att.Device.LogicalBlock) }

// wholeSectors rounds a size up to the volume's sectors.
func (g *groupFiles) wholeSectors(size int64) int64 {
	return setup.PaddedSize(g.att, size)
}

// encodeFile returns a line with a checksum, and the JSON of value.
func encodeFile(value any) ([]byte, error) {
	data, err := json.Marshal(value)
	if err == nil && len(data) > maxFileBytes/2 {
		err = api.Errorf(api.Invalid, "a point's manifest must not exceed %d bytes", maxManifestBytes).
			WithHint("divide the images among several replicas")
	}
	return fmt.Appendf(nil, "%x\n%s", sha256.Sum256(data), data), err
}

// decodeFile is the inverse of encodeFile. Zeroes may follow.
func decodeFile(file []byte, value any) error {
	sum, data, _ := bytes.Cut(bytes.TrimRight(file, "\x00"), []byte("\n"))
	if string(sum) != fmt.Sprintf("%x", sha256.Sum256(data)) || json.Unmarshal(data, value) != nil {
		return errDamaged
	}
	return nil
}

func (g *groupFiles) newTmp() string { return g.own(tmpFolder, store.NewID()) }

// writeFile stores value at a path, whole or not at all, and durably. It fails if the path is taken.
func (g *groupFiles) writeFile(ctx context.Context, at string, value any) error {
	return g.storeFile(ctx, value, func(tmp string) error { return g.io.Rename(ctx, tmp, at) })
}

// replaceFile is writeFile for a path that may be taken. Its folder must exist.
func (g *groupFiles) replaceFile(ctx context.Context, at string, value any) error {
	return g.storeFile(ctx, value, func(tmp string) error {
		f, err := g.io.File(ctx, tmp)
		if err != nil {
			return err
		}
		return g.io.MoveFile(ctx, tmp, f.ID, at, true)
	})
}

func (g *groupFiles) storeFile(ctx context.Context, value any, rename func(tmp string) error) error {
	data, err := encodeFile(value)
	if err != nil {
		return err
	}
	tmp, padded := g.newTmp(), make([]byte, g.wholeSectors(int64(len(data))))
	copy(padded, data)
	if err := g.io.Create(ctx, tmp, protocol.CreateOptions{Size: int64(len(padded))}); err != nil {
		return err
	}
	files := newOpenFiles(g.io, true)
	err = files.use(ctx, tmp, func(im *volume.Image) error { return only(im.WriteAt(padded, 0)) })
	if err = errors.Join(err, files.closeUnused(ctx)); err == nil {
		err = rename(tmp)
	}
	if err != nil {
		_ = g.io.Delete(ctx, tmp) // or removeOldTmp does
	}
	return err
}

// readFile reads what writeFile has stored. It returns errDamaged only for bytes that it could read.
func (g *groupFiles) readFile(ctx context.Context, at string, value any) error {
	var data []byte
	files := newOpenFiles(g.io, false)
	err := files.use(ctx, at, func(im *volume.Image) error {
		size := im.Size()
		if size == 0 || size > maxFileBytes || size != g.wholeSectors(size) {
			return nil
		}
		data = make([]byte, size)
		return only(im.ReadAt(data, 0))
	})
	if err := errors.Join(err, files.closeUnused(ctx)); err != nil {
		return err
	}
	return decodeFile(data, value)
}

func only(_ int, err error) error { return err }

// entries lists a folder by name. One that does not exist is empty.
func (g *groupFiles) entries(ctx context.Context, folder string) (map[string]protocol.File, error) {
	all, err := g.io.Folder(ctx, folder)
	byName := make(map[string]protocol.File, len(all))
	for _, f := range all {
		byName[path.Base(f.Path)] = f
	}
	return byName, ignoreAbsent(err)
}

// exists reports whether there is anything at a path.
func (g *groupFiles) exists(ctx context.Context, at string) (bool, error) {
	_, err := g.io.File(ctx, at)
	return err == nil, ignoreAbsent(err)
}

// makeFolder makes a folder, unless it exists, and those above it with the same mode.
func (g *groupFiles) makeFolder(ctx context.Context, at string, e pointEntry) error {
	for folder := range foldersAbove(at + "/") {
		err := g.io.MakeFile(ctx, folder, protocol.NewFile{Mode: unix.S_IFDIR | e.Mode, UID: e.UID, GID: e.GID})
		if err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
	}
	return nil
}

var privateFolder = pointEntry{Mode: 0o700}

// removeOne removes a file or an empty folder, if there is one.
func (g *groupFiles) removeOne(ctx context.Context, at string) error {
	f, err := g.io.File(ctx, at)
	if err == nil {
		err = g.io.RemoveFile(ctx, at, f.ID)
	}
	return ignoreAbsent(err)
}

// removeAll removes what is at one of the replica's own paths, with all below it.
func (g *groupFiles) removeAll(ctx context.Context, at string) error {
	f, err := g.io.File(ctx, at)
	if err != nil {
		return ignoreAbsent(err)
	}
	return g.removeTree(ctx, &f)
}

func (g *groupFiles) removeTree(ctx context.Context, f *protocol.File) error {
	if isFolder(f) {
		all, err := g.entries(ctx, f.Path)
		if err != nil {
			return err
		}
		for _, below := range all {
			if err := g.removeTree(ctx, &below); err != nil {
				return err
			}
		}
	}
	return ignoreAbsent(g.io.RemoveFile(ctx, f.Path, f.ID))
}

// removeOldTmp removes what a crash has left without a name. A failure leaves it to the next point.
func (g *groupFiles) removeOldTmp(ctx context.Context) {
	all, _ := g.entries(ctx, g.own(tmpFolder))
	for _, f := range all {
		if time.Since(time.Unix(0, f.Changed)) > tmpLifetime {
			_ = g.removeTree(ctx, &f)
		}
	}
}

// ownFolders returns the replica's folders whose names have that prefix, by the rest of their names.
func (g *groupFiles) ownFolders(ctx context.Context, prefix string) (map[string]protocol.File, error) {
	all, err := g.entries(ctx, g.own())
	found := map[string]protocol.File{}
	for name, f := range all {
		if rest, ok := strings.CutPrefix(name, prefix); ok {
			found[rest] = f
		}
	}
	return found, err
}
