package rollout

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/machine/maintenance"
	"lunar/appliance/node/peers"
	"lunar/appliance/service/rollout/steps"
	"lunar/internal/durable"
)

// bundleCall takes an update's ID and returns its bundle.
var bundleCall = peers.Download[string]{Path: "/node/v1/update/bundle"}

// A bundle shares its disk with the cluster database. So it leaves space, and it is flushed in small parts: one large
// flush would delay the database's writes beyond the node's lease.
const (
	maxBundle    = 2 << 30
	spaceReserve = 512 << 20
	flushSize    = 2 << 20
)

func (s *Service) folder() string { return maintenance.Folder(s.d.StateDir) }

func (s *Service) storeBundle(id string, from io.Reader) error {
	path, err := maintenance.BundleFile(s.d.StateDir, id)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(s.folder(), 0o700); err != nil {
		return err
	}
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	defer func() { _ = file.Close() }() // it is flushed
	if err := copyBundle(file, from, s.freeSpace); err != nil {
		_ = os.Remove(path)
		return err
	}
	return errors.Join(durable.SyncFolder(s.folder()), durable.SyncFolder(s.d.StateDir))
}

func (s *Service) freeSpace() (int64, error) {
	var stat unix.Statfs_t
	err := unix.Statfs(s.d.StateDir, &stat)
	return int64(stat.Bavail) * stat.Bsize, err
}

type syncWriter interface {
	io.Writer
	Sync() error
}

func copyBundle(to syncWriter, from io.Reader, freeSpace func() (int64, error)) error {
	for size := int64(0); size <= maxBundle; {
		free, err := freeSpace()
		if err != nil {
			return err
		}
		if free < spaceReserve {
			return api.Errorf(api.Full,
				"the state partition has insufficient space for the bundle: %s must remain free",
				api.FormatSize(spaceReserve)).
				WithHint("enlarge the boot disk, or run `lunarctl system update URL` on each node")
		}
		n, err := io.Copy(to, io.LimitReader(from, flushSize))
		if err != nil {
			return fmt.Errorf("the bundle was not received completely: %w", err)
		}
		if err := to.Sync(); err != nil || n == 0 {
			return err
		}
		size += n
	}
	return api.Errorf(api.TooLarge, "the bundle is larger than %s", api.FormatSize(maxBundle))
}

// fetchBundle copies the bundle from the node that received it.
func (s *Service) fetchBundle(ctx context.Context, r *records.Rollout) error {
	if r.Source == s.d.Node {
		return nil
	}
	source, err := s.d.Peers.Member(r.Source)
	if err != nil {
		return err
	}
	bundle, err := bundleCall.From(ctx, s.d.Peers, source, r.ID)
	if err != nil {
		return fmt.Errorf("cannot fetch the bundle: %w", err)
	}
	defer func() { _ = bundle.Close() }()
	return s.storeBundle(r.ID, bundle)
}

// RegisterPeerRoutes serves bundleCall.
func (s *Service) RegisterPeerRoutes(mux *http.ServeMux) {
	bundleCall.Serve(s.d.Peers, mux, func(id string) (file io.ReadCloser, err error) {
		path, err := maintenance.BundleFile(s.d.StateDir, id)
		if err == nil {
			file, err = os.Open(path)
		}
		if err != nil {
			return nil, api.Errorf(api.NotFound, "node %s no longer has the bundle: %v", s.d.Node, err)
		}
		return file, nil
	})
}

// loginsFile has the logins of this node, or of a node whose proxy it is.
func (s *Service) loginsFile(id, node string) string {
	if node != s.d.Node {
		id += "." + node
	}
	return filepath.Join(s.folder(), id+".logins")
}

func (s *Service) saveLogins(ctx context.Context, id, node string) error {
	logins, err := s.logins(ctx, node)
	if err != nil {
		return err
	}
	data, err := json.Marshal(logins)
	if err != nil {
		return err
	}
	return durable.ReplaceFile(s.loginsFile(id, node), data, 0o600)
}

func (s *Service) loadLogins(id, node string) (steps.Logins, error) {
	logins := steps.Logins{}
	data, err := os.ReadFile(s.loginsFile(id, node))
	if errors.Is(err, fs.ErrNotExist) {
		return logins, nil
	}
	if err == nil {
		err = json.Unmarshal(data, &logins)
	}
	return logins, err
}

// sweep deletes the files of updates that cannot be resumed.
func (s *Service) sweep(ctx context.Context) error {
	if !s.files.TryLock() {
		return nil
	}
	defer s.files.Unlock()
	entries, _ := os.ReadDir(s.folder()) // it is missing before the first update
	if len(entries) == 0 {
		return nil
	}
	r, err := s.d.Store.Get(ctx)
	if err != nil {
		return err
	}
	for _, entry := range entries {
		if r.Value.State == steps.Finished || !strings.HasPrefix(entry.Name(), r.Value.ID+".") {
			err = errors.Join(err, os.Remove(filepath.Join(s.folder(), entry.Name())))
		}
	}
	return err
}
