package destination

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path"
	"regexp"
	"strconv"
	"strings"

	"lunar/appliance/api"
)

// rcloneStore keeps the same files as a folder, on a remote of rclone.
//
// A file is replaced by moving a verified NAME.part over it. rclone deletes NAME before a rename, and a bad copy is
// deleted too. So a NAME.part without NAME is the file itself, until Claim completes the move. So is a
// NAME.part beside NAME.copying; see copyingSuffix.
//
// rclone's exit code proves nothing: during an outage it may take a file for an empty folder, and
// then moves or prints nothing with success.
type rcloneStore struct {
	program *helperProgram
	remote  string
	sizes   map[string]int64 // of the files that exist; -1: unknown
	ranges  []*rangeStream   // the most recently used last
	renames *bool            // see canRename; nil until it is known

	abandoned []string // see isAbandonedTest
}

func (s *rcloneStore) exists(name string) bool { _, ok := s.sizes[name]; return ok }

func (s *rcloneStore) notDoneError(format string, args ...any) error {
	return api.Errorf(api.Unavailable, "destination %s: rclone reported success, but %s",
		s.program.options.Location, fmt.Sprintf(format, args...)).WithHint("check its server, and try again")
}

func (s *rcloneStore) path(name string) string {
	if strings.HasSuffix(s.remote, ":") || strings.HasSuffix(s.remote, "/") {
		return s.remote + name
	}
	return s.remote + "/" + name
}

func (s *rcloneStore) halfMoved(name string) bool {
	return s.exists(name+partSuffix) && (!s.exists(name) || s.exists(name+copyingSuffix))
}

// remoteFile is a file as rclone lists it.
type remoteFile struct {
	Path string
	Size int64
}

func (s *rcloneStore) listFiles(ctx context.Context, at string, flags ...string) (files []remoteFile, err error) {
	args := append([]string{"lsjson", "-q", "--files-only", "--no-modtime", "--no-mimetype"}, flags...)
	out, err := s.program.output(ctx, append(args, at)...)
	if err != nil {
		return nil, err
	}
	if err := json.Unmarshal(out, &files); err != nil {
		return nil, fmt.Errorf("rclone's list of %s: %w", at, err)
	}
	return files, nil
}

// patternChars matches what a filter of rclone does not take literally.
var patternChars = regexp.MustCompile(`[*?\\[\]{}]`)

// relist brings sizes up to date for NAME and NAME.part.
func (s *rcloneStore) relist(ctx context.Context, name string) error {
	folder, only := path.Dir(name), "--include=/"+patternChars.ReplaceAllString(path.Base(name), `\$0`)
	files, err := s.listFiles(ctx, s.path(folder), only, only+partSuffix)
	if err != nil {
		return err
	}
	delete(s.sizes, name)
	delete(s.sizes, name+partSuffix)
	for _, f := range files {
		s.sizes[path.Join(folder, f.Path)] = f.Size
	}
	return nil
}

// List implements Store.
func (s *rcloneStore) List(ctx context.Context) (all []Entry, err error) {
	files, err := s.listFiles(ctx, s.remote, "-R", "--max-depth=2", "--include=/"+FolderPattern+"/*",
		"--include=/"+exerciseFolder+"-*/*")
	if err != nil {
		return nil, err
	}
	files = s.withoutTests(files)
	s.sizes = map[string]int64{}
	for _, f := range files {
		s.sizes[f.Path] = f.Size
	}
	for _, f := range files {
		if path.Ext(f.Path) == copyingSuffix || s.halfMoved(f.Path) {
			continue
		}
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
	if s.halfMoved(name) && s.exists(name) { // the merge may have been completed since the listing
		if err := s.relist(ctx, name); err != nil {
			return nil, accessError{err}
		}
	}
	if s.halfMoved(name) {
		version = partSuffix
	}
	return s.openFile(ctx, name, version)
}

// openFile never takes NAME.part for NAME.
func (s *rcloneStore) openFile(ctx context.Context, name, version string) (io.ReadCloser, error) {
	r, err := s.program.stream(ctx, "cat", "-q", s.path(name+version))
	if err != nil {
		return nil, err
	}
	listed, got := s.sizes[name+version], int64(0)
	read := func(p []byte) (int, error) {
		n, err := r.Read(p)
		got += int64(n)
		if got < listed && errors.Is(err, io.EOF) { // a file that is really cut short is listed so
			err = accessError{s.notDoneError("it read %d of the %d bytes of %s", got, listed, name)}
		}
		return n, err
	}
	return &storeReader{readFunc(read), r.Close}, nil
}

// Claim implements Store.
func (s *rcloneStore) Claim(ctx context.Context, folder string) error {
	s.removeAbandonedTests(ctx)
	for at := range s.sizes {
		var err error
		switch name := strings.TrimSuffix(at, path.Ext(at)); {
		case path.Dir(name) != folder:
		case s.exists(name + copyingSuffix):
			err = s.completeCopy(ctx, name)
		case s.halfMoved(name):
			err = s.completeMove(ctx, name)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// Put implements Store.
func (s *rcloneStore) Put(ctx context.Context, name string, c Content, verify func(io.Reader) error) (string, error) {
	if err := s.repairCopy(ctx, name); err != nil {
		return "", err
	}
	suffix := ""
	if s.exists(name) {
		suffix = partSuffix
	}
	if err := s.upload(ctx, name+suffix, c); err != nil {
		return "", err
	}
	if suffix == "" {
		return "", readBack(ctx, s, name, "", verify)
	}
	return "", s.replace(ctx, name, verify)
}

func (s *rcloneStore) upload(ctx context.Context, file string, c Content) error {
	size := "--size=" + strconv.FormatInt(c.Size(), 10)
	if _, err := s.program.feed(ctx, c, "rcat", "-q", "--ignore-checksum", size, s.path(file)); err != nil {
		return err
	}
	s.sizes[file] = c.Size()
	return nil
}

// Delete implements Store.
func (s *rcloneStore) Delete(ctx context.Context, entries []Entry) error {
	for _, e := range entries {
		if e.Version == partSuffix {
			if err := s.repairCopy(ctx, e.Name); err != nil {
				return err
			}
			if !s.exists(e.Name + partSuffix) {
				continue
			}
		}
		if err := s.deleteFile(ctx, e.Name+e.Version); err != nil {
			return err
		}
	}
	return nil
}

func (s *rcloneStore) deleteFile(ctx context.Context, file string) error {
	if _, err := s.program.output(ctx, "deletefile", "-q", s.path(file)); err != nil {
		return err
	}
	delete(s.sizes, file)
	return nil
}

// Sparse implements Store.
func (s *rcloneStore) Sparse() bool { return false }

// Encrypts implements Store.
func (s *rcloneStore) Encrypts(string) bool { return false }

// StoredName implements Store.
func (s *rcloneStore) StoredName(name string) string { return name }

func (s *rcloneStore) closeRanges() {
	for _, r := range s.ranges {
		r.close()
	}
	s.ranges = nil
}

// Close implements Store.
func (s *rcloneStore) Close() {
	s.closeRanges()
	if c := s.program.named; c != nil {
		c.Close()
	}
}
