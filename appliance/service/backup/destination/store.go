// Package destination stores the files of backups: in a folder (folder*.go), or through restic or
// rclone (restic.go, rclone.go, program.go). It encrypts what restic does not (encrypted*.go).
// It never creates a destination, since a missing one
// may be a disk that is not mounted. Every call ends with its context, or when the destination has
// made no progress for the timeout.
package destination

import (
	"context"
	"errors"
	"io"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode"

	"lunar/appliance/api"
)

// FolderPattern matches the folders that a Store lists: a volume's name and its ID.
const FolderPattern = "*-????????????????"

// Suffixes of the files of an unfinished Put. They are listed as versions.
const (
	partSuffix       = ".part"
	checkpointSuffix = ".resume"
)

// ErrLocked means that Delete has to wait until another program is done with the destination.
var ErrLocked = errors.New("another program holds a lock on the repository")

// Entry is one version of a file.
type Entry struct {
	Name    string // FOLDER/FILE
	Version string
	Size    int64 // -1: unknown

	Original string // the version that it had before it was copied or retagged, if any
}

// Partial reports whether the entry is known to be the rest of an unfinished Put.
func (e Entry) Partial() bool { return e.Version == partSuffix || e.Version == checkpointSuffix }

func entryOf(path string, size int64) Entry {
	suffix := filepath.Ext(path)
	if e := (Entry{Name: strings.TrimSuffix(path, suffix), Version: suffix, Size: size}); e.Partial() {
		return e
	}
	return Entry{Name: path, Size: size}
}

// Content is what Put writes.
type Content interface {
	Size() int64
	// Next returns the next chunk, or io.EOF. A chunk stays valid during one more call.
	Next() ([]byte, error)
	// Checkpoint returns the state after the last chunk.
	Checkpoint() []byte
	// Resume moves to a checkpoint, which may be padded with spaces, if it can. It returns the
	// offset of the next chunk.
	Resume(checkpoint []byte) int64
}

// Store is an open destination. One goroutine uses it, and calls List first.
type Store interface {
	List(ctx context.Context) ([]Entry, error)
	Open(ctx context.Context, name, version string) (io.ReadCloser, error)
	// Claim prepares a folder for Put and Delete. It may be repeated.
	Claim(ctx context.Context, folder string) error
	// Put writes a file durably and reads it back through verify. Whenever it is interrupted, a
	// listed version of that name still has its old content or all of the new one. A new name or
	// version may be left incomplete.
	Put(ctx context.Context, name string, c Content, verify func(io.Reader) error) (version string, err error)
	// Delete removes entries in their order.
	Delete(ctx context.Context, entries []Entry) error
	// Sparse reports whether zeroes take no space.
	Sparse() bool
	// Encrypts reports whether what Put writes into a claimed folder is encrypted.
	Encrypts(folder string) bool
	// StoredName returns the name that other programs see for a file. It differs if Lunar encrypts the file.
	StoredName(name string) string
	Close()
}

// Options names a destination.
type Options struct {
	Location string // dest:NAME, /FOLDER, restic:REPOSITORY or rclone:REMOTE:PATH
	EnvFile  string // the password, and variables for restic and rclone; default: defaultEnvFile, if it exists
	Home     string // where those programs keep their caches
	Timeout  time.Duration
	Encrypt  bool // Claim makes a new folder an encrypted one, and refuses a plain one

	Named      Connector // needed to open dest:NAME
	passphrase string    // set by LoadPassphrase

	WritesDatabase bool // LoadPassphrase and Open refuse a passphrase that is not from root
}

const maxLocation = 1024

var inlineSecret = regexp.MustCompile(`(?i)://[^/@]*:[^/@]*@|,\w*(pass|password2?|secret|key|key_pem|token|sas_url)=`)

// Check refuses a location that is malformed, or that would put a password into logs.
func Check(location string) error {
	kind, rest, found := strings.Cut(location, ":")
	switch {
	case len(location) > maxLocation || strings.ContainsFunc(location, unicode.IsControl):
		return api.Errorf(api.Invalid, "a destination must have at most %d bytes and no control characters",
			maxLocation)
	case inlineSecret.MatchString(location):
		return api.Errorf(api.Invalid, "the destination contains a password, which logs would show").
			WithHint("set RESTIC_REPOSITORY in %s and write restic: alone, or define the remote in %s", defaultEnvFile, rcloneConfig)
	case IsNamed(location):
		return CheckName(rest)
	case strings.HasPrefix(filepath.Clean(location)+"/", "/ClusterStorage/"):
		return api.Errorf(api.Invalid, "%s is on the cluster's own volumes", location).
			WithHint("choose storage that is independent of the cluster")
	case filepath.IsAbs(location), found && kind == "restic" && rest == "":
		return nil
	case (kind == "restic" || kind == "rclone") && !strings.HasPrefix(rest, "-") && (filepath.IsAbs(rest) || strings.Contains(rest, ":")):
		return nil
	}
	return api.Errorf(api.Invalid, "%q is not a valid destination", location).
		WithHint("use dest:NAME, /FOLDER, restic:REPOSITORY or rclone:REMOTE:PATH; local paths must be absolute")
}

// Identity returns a text that is equal for the usual spellings of a destination.
func (o Options) Identity() string {
	if o.Location == "restic:" {
		return o.Location + o.EnvFile
	}
	return filepath.Clean(o.Location)
}

// Compresses reports whether the destination compresses by itself. Compressed files would defeat its deduplication.
func (o Options) Compresses() bool { return strings.HasPrefix(o.Location, "restic:") }

// Open opens a destination. The caller must call Close.
func Open(ctx context.Context, o Options) (Store, error) {
	if err := Check(o.Location); err != nil {
		return nil, err
	}
	if IsNamed(o.Location) {
		if err := o.LoadPassphrase(ctx); err != nil {
			return nil, err
		}
		s, err := openNamed(ctx, o)
		if err != nil {
			return nil, err
		}
		return Encrypting(s, o), nil
	}
	if filepath.IsAbs(o.Location) {
		s, err := openFolder(ctx, filepath.Clean(o.Location), o.Timeout)
		if err != nil {
			return nil, err
		}
		return Encrypting(s, o), nil
	}
	kind, rest, _ := strings.Cut(o.Location, ":")
	if err := checkNotPrivate(rest); err != nil {
		return nil, err
	}
	p, err := newProgram(kind, o)
	switch {
	case err != nil:
		return nil, err
	case kind == "restic":
		return newResticStore(p, rest), nil
	}
	return Encrypting(&rcloneStore{program: p, remote: rest}, o), nil
}

// readBack passes a stored file to verify.
func readBack(ctx context.Context, s Store, name, version string, verify func(io.Reader) error) error {
	r, err := s.Open(ctx, name, version)
	if err != nil {
		return err
	}
	defer func() { _ = r.Close() }()
	return verify(r)
}

// accessError is a failure to get at a file, whatever its content.
type accessError struct{ error }

// Unwrap returns the cause.
func (e accessError) Unwrap() error { return e.error }

// Inconclusive reports whether a failed read says nothing about the file, as a stall or a refusal does.
func Inconclusive(err error) bool {
	return errors.As(err, &accessError{}) ||
		slices.Contains([]api.Code{api.Refused, api.Busy, api.Full}, api.CodeOf(err))
}

// deniedMessage matches what restic, rclone and the kernel say about a destination that is there.
var deniedMessage = regexp.MustCompile(`(?i)(wrong|empty) password|permission denied|access ?denied|forbidden|` +
	`unauthorized`)

// MayBeLost reports whether a failure of Open or List is one that a destination has which no longer exists.
func MayBeLost(err error) bool {
	return api.CodeOf(err) == api.Unavailable && api.ReasonOf(err) != api.NotInstalled &&
		!deniedMessage.MatchString(err.Error())
}

func stalledError(location string, timeout time.Duration) error {
	return accessError{api.Errorf(api.Unavailable, "destination %s has made no progress for %v", location, timeout).
		WithHint("check its disk or server; use --timeout to wait longer (not available for schedules)")}
}

func fullError(location string, cause any) error {
	return api.Errorf(api.Full, "destination %s is full: %v", location, cause).
		WithHint("its restore points are intact; free some space, for example with `lunarctl backup prune`, and " +
			"the next run resumes the backup")
}
