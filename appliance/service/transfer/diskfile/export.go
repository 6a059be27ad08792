package diskfile

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
)

// Export writes an image to a new file, which appears only when it is complete. With force it
// replaces an existing file.
func (t Tool) Export(ctx context.Context, from Endpoint, path string, f Format, force bool) error {
	path, err := filepath.Abs(path)
	if err != nil {
		return err
	}
	if err := CheckDestination(path, force); err != nil {
		return err
	}
	if err := probeRename(path); err != nil {
		return err
	}
	// A VMDK holds the name under which it was written, so only the folder has a temporary one.
	dir, err := os.MkdirTemp(filepath.Dir(path), ".lunar-*.part")
	if err != nil {
		return writeError(path, err)
	}
	defer func() { _ = os.RemoveAll(dir) }()
	part, err := os.OpenFile(filepath.Join(dir, filepath.Base(path)), os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return writeError(path, err)
	}
	if err := t.write(ctx, from, part.Name(), f); err != nil {
		_ = part.Close()
		return wrapToolError(renameInError(err, part.Name(), path), "%s was not written", path)
	}
	if err := errors.Join(part.Sync(), part.Close()); err != nil {
		return writeError(path, err)
	}
	return Commit(part.Name(), path, force)
}

// probeRename checks, before hours of copying, that a file can be created and renamed beside path.
func probeRename(path string) error {
	trial, err := os.CreateTemp(filepath.Dir(path), ".lunar-*.part")
	if err != nil {
		return writeError(path, err)
	}
	from, to := trial.Name(), trial.Name()+"2"
	err = errors.Join(trial.Sync(), trial.Close(), rename(from, to, false))
	_, _ = os.Remove(from), os.Remove(to)
	if err != nil {
		return writeError(path, err)
	}
	return nil
}

// CheckDestination refuses a path that exists, unless it is a regular file and force is set.
func CheckDestination(path string, force bool) error {
	info, err := os.Lstat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return writeError(path, err)
	case !info.Mode().IsRegular():
		return api.Errorf(api.Invalid, "%s exists, and is not a regular file", path).
			WithHint("specify the path of a new file")
	case !force:
		return api.Errorf(api.Exists, "%s already exists", path).WithForceHint("--force replaces it")
	}
	return nil
}

func writeError(path string, err error) error {
	if e, ok := errors.AsType[*os.LinkError](err); ok {
		err = e.Err
	}
	return api.Errorf(api.Failed, "%s cannot be written: %v", path, withoutPath(err))
}

func (t Tool) write(ctx context.Context, from Endpoint, path string, f Format) error {
	node, _ := json.Marshal(map[string]any{ //nolint:errchkjson // strings
		"driver": "raw",
		"file": map[string]any{"driver": "nbd", "server": map[string]any{"type": "unix", "path": from.Socket},
			"export": from.Name},
	})
	args := []string{"convert", "-O", formats[f].driver}
	if o := formats[f].options; o != "" {
		args = append(args, "-o", o)
	}
	_, err := t.run(ctx, pathAccess{path: mayWrite}, nil, append(args, "json:"+string(node), path)...)
	return err
}

// Commit durably renames a complete file to path. Without force it replaces no existing file.
func Commit(part, path string, force bool) error {
	err := rename(part, path, force)
	if err != nil {
		return writeError(path, err)
	}
	dir, err := os.Open(filepath.Dir(path))
	if err != nil {
		return writeError(path, err)
	}
	if err = dir.Sync(); errors.Is(err, unix.EINVAL) || errors.Is(err, unix.EOPNOTSUPP) {
		err = nil // some network file systems cannot sync folders
	}
	return errors.Join(err, dir.Close())
}

func rename(part, path string, force bool) error {
	if force {
		return os.Rename(part, path)
	}
	err := unix.Renameat2(unix.AT_FDCWD, part, unix.AT_FDCWD, path, unix.RENAME_NOREPLACE)
	if !slices.ContainsFunc([]error{unix.EINVAL, unix.ENOSYS, unix.EOPNOTSUPP},
		func(e error) bool { return errors.Is(err, e) }) {
		return err
	}
	return renameReserved(part, path)
}

// renameReserved emulates RENAME_NOREPLACE on file systems that lack it, such as NTFS, NFS and FAT.
// It reserves the name with an empty file and replaces that.
func renameReserved(part, path string) error {
	reserved, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	if err = errors.Join(reserved.Close(), os.Rename(part, path)); err != nil {
		return errors.Join(err, os.Remove(path))
	}
	return nil
}
