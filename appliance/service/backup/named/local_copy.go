package named

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/members"
	"lunar/appliance/machine/agent"
	"lunar/appliance/service/backup/destination"
	"lunar/internal/clock"
	"lunar/internal/durable"
)

// Each node keeps a copy of the records, with their secrets sealed, in its state directory. `lunarctl cluster restore`
// needs the copy to fetch a saved database when the cluster's database is lost.
const (
	copyFile     = "backup-destinations.json"
	copyInterval = 15 * time.Second
)

// Run keeps the node's copy up to date until ctx ends.
func (s *Service) Run(ctx context.Context) {
	for clock.Sleep(ctx, copyInterval) == nil {
		s.updateCopy(ctx)
	}
}

func (s *Service) updateCopy(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, copyInterval)
	defer cancel()
	s.copying.Lock()
	defer s.copying.Unlock()
	all, err := s.DB.DestinationStore().List(ctx)
	if err != nil {
		return // the copy exists for this case
	}
	path := filepath.Join(s.StateDir, copyFile)
	old, _ := os.ReadFile(path) // an unreadable copy is replaced
	data, err := json.Marshal(all)
	if err == nil && !bytes.Equal(old, data) && len(all)+len(old) > 0 {
		err = durable.ReplaceFile(path, data, durable.Private)
	}
	if err != nil {
		s.Log.Warn("cannot save this node's copy of the backup destinations", "error", err)
	}
}

// Offline connects to destinations by the node's copy, while lunard is stopped.
type Offline struct {
	StateDir string
	Agent    agent.Transport
}

// Connect implements destination.Connector.
func (o Offline) Connect(ctx context.Context, name string) (*destination.Connection, error) {
	c, err := o.readCopy()
	if err != nil {
		return nil, err
	}
	if _, found := find(c.all, name); !found {
		return nil, api.Errorf(api.NotFound, "no destination with this name is known on this node").
			WithHint("start lunard, run `lunarctl backup destination add`, stop lunard, and restore with --force")
	}
	return c.Connect(ctx, name)
}

// Passphrase implements destination.Connector.
func (o Offline) Passphrase(ctx context.Context, name string) (destination.Passphrase, error) {
	c, err := o.readCopy()
	if err != nil {
		return destination.Passphrase{}, err
	}
	return c.Passphrase(ctx, name)
}

func (o Offline) readCopy() (listConnector, error) {
	c := listConnector{agent: o.Agent}
	path := filepath.Join(o.StateDir, copyFile)
	data, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(data, &c.all)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return c, nil
	}
	if err != nil {
		return c, fmt.Errorf("read %s: %w", path, err)
	}
	c.keys, err = members.ReadKeyring(o.StateDir)
	return c, err
}
