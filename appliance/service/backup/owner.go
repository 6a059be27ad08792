package backup

import (
	"crypto/rand"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"sync"

	"lunar/appliance/service/backup/archive"
	"lunar/datapath/protocol"
	"lunar/internal/durable"
)

// loneID stands for the cluster's ID on a node that is in none. It is kept in a file.
type loneID struct {
	mu   sync.Mutex // guards the file
	path string
}

func (l *loneID) get() (string, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	id, err := os.ReadFile(l.path)
	if errors.Is(err, fs.ErrNotExist) || err == nil && len(id) == 0 {
		id = []byte(rand.Text())
		err = durable.ReplaceFile(l.path, id, 0o600)
	}
	return string(id), err
}

// clusterIDFunc returns how a node finds the ID under which it writes to destinations.
func clusterIDFunc(d Deps) func() (string, error) {
	lone := &loneID{path: filepath.Join(d.StateDir, "backup-writer")}
	return func() (string, error) {
		if id := d.DB.InCluster(); id != "" {
			return id, nil
		}
		return lone.get()
	}
}

// claimant returns this cluster's claim to the folder of a volume that has those snapshots.
func (svc *Service) claimant(kept []protocol.Snapshot, takeOver bool) (by archive.Claimant, err error) {
	by = archive.Claimant{Node: svc.deps.Node, TakeOver: takeOver}
	for _, s := range kept {
		by.Snapshots = append(by.Snapshots, s.Name)
	}
	by.Cluster, err = svc.clusterID()
	return by, err
}

// takeOverWarnings tells that a folder has changed hands, if it has.
func takeOverWarnings(w *archive.Writer) []string {
	if w.FormerNode == "" {
		return nil
	}
	return []string{"the volume's folder was last written by node " + w.FormerNode +
		" of another cluster; if that cluster still has a copy of the volume, it needs another destination"}
}
