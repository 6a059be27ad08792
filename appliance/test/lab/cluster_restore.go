package lab

import (
	"context"
	"path/filepath"
)

// RestoreDatabase follows the manual: it stops all nodes, restores a file that the first node has saved, and joins the
// other nodes again.
func (c *Cluster) RestoreDatabase(ctx context.Context, file string) error {
	if err := c.Stop(); err != nil {
		return err
	}
	for i, n := range c.Members() {
		argv := []string{filepath.Join(n.Bin, "lunarctl"), "cluster", "leave", "--force", "--config", n.ConfigPath}
		if i == 0 {
			argv[2] = "restore"
			argv[3] = file
		}
		if _, err := n.Run(ctx, argv...); err != nil {
			return err
		}
		if err := n.Start(ctx); err != nil {
			return err
		}
	}
	return c.joinOthers(ctx)
}
