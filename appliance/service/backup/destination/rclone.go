package destination

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"path"
	"strconv"
	"strings"
)

// rcloneStore keeps the same files as a folder, on a remote of rclone.
//
// A file is replaced by moving a verified NAME.part over it. rclone deletes NAME first, so a
// NAME.part without NAME is the file itself, until Claim completes the move.
type rcloneStore struct {
	program *helperProgram
	remote  string
	exists  map[string]bool
}

func (s *rcloneStore) path(name string) string {
	if strings.HasSuffix(s.remote, ":") || strings.HasSuffix(s.remote, "/") {
		return s.remote + name
	}
	return s.remote + "/" + name
}

func (s *rcloneStore) halfMoved(name string) bool {
	return s.exists[name+partSuffix] && !s.exists[name]
}

// List implements Store.
func (s *rcloneStore) List(ctx context.Context) (all []Entry, err error) {
	out, err := s.program.output(ctx, "lsjson", "-q", "-R", "--max-depth=2", "--files-only", "--no-modtime", "--no-mimetype",
		"--include=/"+FolderPattern+"/*", s.remote)
	if err != nil {
		return nil, err
	}
	var files []struct {
		Path string
		Size int64
	}
	if err := json.Unmarshal(out, &files); err != nil {
		return nil, fmt.Errorf("rclone's list of %s: %w", s.remote, err)
	}
	s.exists = map[string]bool{}
	for _, f := range files {
		s.exists[f.Path] = true
	}
	for _, f := range files {
		e := entryOf(f.Path, f.Size)
		if e.Version == partSuffix && s.halfMoved(e.Name) {
			e.Version = ""
		}
		all = append(all, e)
	}
	return all, nil
}

// Open implements Store.
func (s *rcloneStore) Open(ctx context.Context, name, version string) (io.ReadCloser, error) {
	if s.halfMoved(name) {
		version = partSuffix
	}
	return s.program.stream(ctx, "cat", "-q", s.path(name+version))
}

// Claim implements Store.
func (s *rcloneStore) Claim(ctx context.Context, folder string) error {
	for at := range s.exists {
		if name := strings.TrimSuffix(at, partSuffix); path.Dir(name) == folder && s.halfMoved(name) {
			if err := s.replace(ctx, name); err != nil {
				return err
			}
		}
	}
	return nil
}

func (s *rcloneStore) replace(ctx context.Context, name string) error {
	err := s.program.runSilent(ctx, "moveto", "-q", "--ignore-times", s.path(name+partSuffix), s.path(name))
	if err == nil {
		s.exists[name], s.exists[name+partSuffix] = true, false
	}
	return err
}

// Put implements Store.
func (s *rcloneStore) Put(ctx context.Context, name string, c Content, verify func(io.Reader) error) (string, error) {
	suffix := ""
	if s.exists[name] {
		suffix = partSuffix
	}
	if _, err := s.program.feed(ctx, c, "rcat", "-q", "--size="+strconv.FormatInt(c.Size(), 10), s.path(name+suffix)); err != nil {
		return "", err
	}
	s.exists[name+suffix] = true
	if err := readBack(ctx, s, name, suffix, verify); err != nil || suffix == "" {
		return "", err
	}
	return "", s.replace(ctx, name)
}

// Delete implements Store.
func (s *rcloneStore) Delete(ctx context.Context, entries []Entry) error {
	for _, e := range entries {
		if _, err := s.program.output(ctx, "deletefile", "-q", s.path(e.Name+e.Version)); err != nil {
			return err
		}
		delete(s.exists, e.Name+e.Version)
	}
	return nil
}

// Sparse implements Store.
func (s *rcloneStore) Sparse() bool { return false }

// Close implements Store.
func (s *rcloneStore) Close() {}
