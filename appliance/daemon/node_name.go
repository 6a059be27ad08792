package daemon

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"lunar/appliance/config"
	"lunar/internal/durable"
)

// nameFile in the state directory has the node's name while members, hooks or schedules may refer to it: while the
// node is in a cluster or has a volume. A new machine, or a copy of one, follows its host name.
const nameFile = "node-name"

// useStoredName gives c the node's stored name, if there is one, in the place of the host name.
func useStoredName(c *config.Config) error {
	text, err := os.ReadFile(filepath.Join(c.StateDir, nameFile))
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) { // --check needs no root
		return nil
	}
	if err != nil {
		return fmt.Errorf("the node's name: %w", err)
	}
	if name := strings.TrimSpace(string(text)); name != "" {
		c.Node.Name = name
	}
	return nil
}

// nameInUse reports whether members, hooks or schedules may refer to the node's name.
func (d *Daemon) nameInUse() bool { return d.db.InCluster() != "" || len(d.parts.volumes.All()) > 0 }

// keepName keeps nameFile current until ctx ends.
func (d *Daemon) keepName(ctx context.Context) {
	path := filepath.Join(d.config.StateDir, nameFile)
	text, _ := os.ReadFile(path) // if it is missing, it is written
	stored, warned := string(text), false
	update := func() {
		name := ""
		if d.nameInUse() {
			name = d.config.Node.Name + "\n"
		}
		if name == stored {
			return
		}
		if err := durable.ReplaceFile(path, []byte(name), durable.Private); err == nil {
			stored = name
		} else if !warned {
			warned = true
			d.log.Warn("cannot save the node name; it will change if the host name changes", "error", err)
		}
	}
	tick := time.NewTicker(statusInterval)
	defer tick.Stop()
	defer update() // also if ctx ends beside a tick, or before the first
	for ctx.Err() == nil {
		update()
		select {
		case <-tick.C:
		case <-ctx.Done():
		}
	}
}
