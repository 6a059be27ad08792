package restart

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/internal/durable"
)

// baselineFile holds the baseline of the image that the next boot tries.
const baselineFile = "trial-baseline"

// baseline is what a node could do before an update or rollback. The other image must be able to do the same.
// A comparison with the other nodes would not serve: a node may lack a disk by design, or be the only node.
type baseline struct {
	Version string   `json:"version"`           // of the image on trial
	Session bool     `json:"session,omitempty"` // the node had a session with its cluster
	Volumes []string `json:"volumes,omitempty"` // it served them, and reached their disks

	known []string // the volumes that a trial can demand; not stored
}

// observe returns what this node can do now.
func (n Node) observe(ctx context.Context) (b baseline, _ error) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	c, err := n.Client.Cluster(ctx)
	if err != nil {
		return b, err
	}
	self, err := n.Client.Node(ctx, c.Node)
	if err != nil {
		return b, err
	}
	volumes, err := n.Client.Volumes(ctx)
	b.Session = self.Present
	for i := range volumes {
		v := &volumes[i]
		if v.Mirror == nil || !v.Mirror.Unconverted { // Until 0.10: its conversion waits for the end of the trial.
			b.known = append(b.known, v.Name)
		}
		reached := slices.ContainsFunc(self.Volumes, func(p api.NodePath) bool { return p.Volume == v.Name && p.Path })
		if v.Mirror != nil {
			reached = hasWorkingCopy(v.Mirror, c.Node)
		}
		if reached && (v.State == api.Direct || v.State == api.Redirected) {
			b.Volumes = append(b.Volumes, v.Name)
		}
	}
	return b, err
}

// hasWorkingCopy reports whether the node's copy is current or resyncing. A trial must not demand a current copy:
// the resync after the reboot may outlast the trial.
func hasWorkingCopy(m *api.Mirror, node string) bool {
	return slices.ContainsFunc(m.Copies, func(c api.MirrorCopy) bool {
		return c.Node == node && (c.State == api.CopyCurrent || c.State == api.CopyResyncing)
	})
}

// BeginTrial records what this node can do, for the trial of the image with the given version. After an error, nothing
// is demanded of that image: the update may be meant to repair lunard.
func (n Node) BeginTrial(ctx context.Context, version string) error {
	if err := n.WaiveTrial(); err != nil {
		return err
	}
	b, err := n.observe(ctx)
	if err != nil {
		return err
	}
	b.Version = version
	text, err := json.Marshal(b)
	if err != nil {
		return err
	}
	return n.write(baselineFile, text)
}

// WaiveTrial deletes the record of BeginTrial, so that CheckTrial succeeds.
func (n Node) WaiveTrial() error {
	if err := os.Remove(filepath.Join(n.Dir, baselineFile)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// CheckTrial returns an error unless this node can do all that BeginTrial has recorded for the given version.
// A volume that was removed or renamed in the meantime is not demanded.
func (n Node) CheckTrial(ctx context.Context, version string) error {
	var before baseline
	text, err := os.ReadFile(filepath.Join(n.Dir, baselineFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil // it was waived, or an older release has begun the trial
	}
	if err == nil {
		err = json.Unmarshal(text, &before)
	}
	if err != nil || before.Version != version || !before.Session && len(before.Volumes) == 0 {
		return err
	}
	now, err := n.observe(ctx)
	if err != nil {
		return err
	}
	if before.Session && !now.Session {
		return errors.New("the node has no session with its cluster")
	}
	lost := slices.DeleteFunc(before.Volumes, func(name string) bool {
		return slices.Contains(now.Volumes, name) || !slices.Contains(now.known, name)
	})
	if len(lost) > 0 {
		return fmt.Errorf("the node no longer reaches or serves %s", strings.Join(lost, ", "))
	}
	return nil
}

func (n Node) write(name string, content []byte) error {
	if err := os.MkdirAll(n.Dir, 0o700); err != nil {
		return err
	}
	return durable.ReplaceFile(filepath.Join(n.Dir, name), content, 0o600)
}
