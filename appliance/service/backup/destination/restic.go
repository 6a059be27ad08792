package destination

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"path"
	"regexp"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/internal/clock"
)

// resticStore keeps each file as one snapshot of a restic repository, tagged with resticTag and its
// folder. A version is the short ID of the snapshot.
type resticStore struct {
	program *helperProgram
	fullIDs map[[2]string]string // by name and version
}

const (
	resticTag     = "lunar"
	shortIDLength = 8
	lockRetry     = 5 * time.Second
	maxForget     = 1000 // snapshots on one command line
)

func newResticStore(p *helperProgram, repository string) *resticStore {
	p.env = append(p.env, "RESTIC_HOST=") // it would hide our snapshots
	if repository != "" {
		p.env = append(p.env, "RESTIC_REPOSITORY="+repository, "RESTIC_REPOSITORY_FILE=")
	}
	return &resticStore{program: p, fullIDs: map[[2]string]string{}}
}

func (s *resticStore) id(name, version string) string {
	return cmp.Or(s.fullIDs[[2]string{name, version}], version)
}

// List implements Store.
func (s *resticStore) List(ctx context.Context) (all []Entry, err error) {
	out, err := s.program.output(ctx, "snapshots", "--json", "--no-lock", "--tag="+resticTag)
	if err != nil {
		return nil, err
	}
	var snapshots []struct {
		ID, Original string
		Paths, Tags  []string
	}
	if err := json.Unmarshal(out, &snapshots); err != nil {
		return nil, fmt.Errorf("restic's list of snapshots: %w", err)
	}
	for _, one := range snapshots {
		i := slices.IndexFunc(one.Tags, func(tag string) bool { ours, _ := path.Match(FolderPattern, tag); return ours })
		if i >= 0 && len(one.Paths) == 1 && len(one.ID) >= shortIDLength {
			e := Entry{Name: one.Tags[i] + "/" + path.Base(one.Paths[0]), Version: one.ID[:shortIDLength], Size: -1}
			e.Original = one.Original[:min(len(one.Original), shortIDLength)]
			all, s.fullIDs[[2]string{e.Name, e.Version}] = append(all, e), one.ID
		}
	}
	return all, nil
}

// Open implements Store.
func (s *resticStore) Open(ctx context.Context, name, version string) (io.ReadCloser, error) {
	return s.program.stream(ctx, "dump", "-q", "--no-lock", "--", s.id(name, version), "/"+path.Base(name))
}

// Claim implements Store.
func (s *resticStore) Claim(context.Context, string) error { return nil }

func isLocked(err error) bool { return err != nil && strings.Contains(err.Error(), "already locked") }

// whenUnlocked repeats call for up to wait while the repository is locked. It removes stale locks,
// which a killed restic leaves.
func (s *resticStore) whenUnlocked(ctx context.Context, wait time.Duration, call func() error) error {
	for end, pause := time.Now().Add(wait), time.Duration(0); ; pause = lockRetry {
		err := call()
		if !isLocked(err) || pause > 0 && time.Now().After(end) {
			return err
		}
		_ = clock.Sleep(ctx, pause)
		if _, err := s.program.output(ctx, "unlock"); err != nil {
			return err
		}
	}
}

var savedSnapshot = regexp.MustCompile(`"snapshot_id":"([0-9a-f]{8})`)

// Put implements Store.
func (s *resticStore) Put(ctx context.Context, name string, c Content, verify func(io.Reader) error) (string, error) {
	var out []byte
	start := c.Checkpoint()
	err := s.whenUnlocked(ctx, s.program.options.Timeout, func() (err error) {
		c.Resume(start)
		out, err = s.program.feed(ctx, c, "backup", "--json", "-q", "--force", "--host="+resticTag,
			"--tag="+resticTag, "--tag="+path.Dir(name), "--stdin", "--stdin-filename="+path.Base(name))
		return err
	})
	if err != nil {
		return "", err
	}
	m := savedSnapshot.FindSubmatch(out)
	if m == nil {
		return "", fmt.Errorf("restic reported no snapshot for %s: %s", name, out)
	}
	return string(m[1]), readBack(ctx, s, name, string(m[1]), verify)
}

// Delete implements Store. It prunes the repository only for images, since that is slow.
func (s *resticStore) Delete(ctx context.Context, entries []Entry) error {
	for batch := range slices.Chunk(entries, maxForget) {
		args := []string{"forget", "-q"}
		if slices.ContainsFunc(batch, func(e Entry) bool { return path.Ext(e.Name) == ".qcow2" }) {
			args = append(args, "--prune")
		}
		for _, e := range batch {
			args = append(args, s.id(e.Name, e.Version))
		}
		if err := s.runExclusive(ctx, args...); err != nil {
			return err
		}
	}
	return nil
}

// runExclusive runs a command that needs the repository for itself.
func (s *resticStore) runExclusive(ctx context.Context, args ...string) error {
	err := s.whenUnlocked(ctx, 0, func() error { return s.program.runSilent(ctx, args...) })
	if isLocked(err) {
		return fmt.Errorf("destination %s: %w; see: restic list locks", s.program.options.Location, ErrLocked)
	}
	return err
}

// Compact frees the space of deleted files. Only restic keeps any, which no listing shows, if its prune has failed
// or was interrupted. Without room to repack, the packs go first of which nothing is needed.
func Compact(ctx context.Context, store Store) error {
	s, ok := store.(*resticStore)
	if !ok {
		return nil
	}
	err := s.runExclusive(ctx, "prune", "-q")
	if api.CodeOf(err) == api.Full && s.runExclusive(ctx, "prune", "-q", "--max-repack-size=0") == nil {
		return s.runExclusive(ctx, "prune", "-q")
	}
	return err
}

// Sparse implements Store.
func (s *resticStore) Sparse() bool { return true }

// Encrypts implements Store.
func (s *resticStore) Encrypts(string) bool { return true }

// StoredName implements Store.
func (s *resticStore) StoredName(name string) string { return name }

// Close implements Store.
func (s *resticStore) Close() {}
