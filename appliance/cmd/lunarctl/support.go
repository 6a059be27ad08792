package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/machine/support"
	"lunar/appliance/service/transfer/diskfile"
)

// supportProbeTimeout is how long lunard may take to answer before a support bundle is collected without it.
const supportProbeTimeout = 10 * time.Second

// supportCommands implements `lunarctl support`.
type supportCommands struct{ *cli }

func (c supportCommands) command() *cobra.Command {
	var node string
	bundle := c.verb("bundle FILE [--node NODE]", "Write the nodes' logs and state, without secrets, to a tar.gz file",
		"lunarctl support bundle support.tar.gz\n"+
			"lunarctl support bundle node2.tar.gz --node node2",
		takes(fileNames), func(ctx context.Context, args []string) error { return c.writeBundle(ctx, args[0], node) })
	bundle.Flags().StringVar(&node, "node", "", "collect only this node")
	return noun("support", "Diagnostic data for a bug report", bundle)
}

func (c supportCommands) writeBundle(ctx context.Context, path, node string) error {
	if err := rejectPipe(path, "the support bundle"); err != nil {
		return err
	}
	if _, err := os.Lstat(path); err == nil {
		return api.Errorf(api.Exists, "the file %s already exists", path).
			WithHint("choose another name, or remove the file")
	}
	file, err := os.CreateTemp(filepath.Dir(path), ".lunar-support-*")
	if err != nil {
		return err
	}
	defer func() { _ = file.Close(); _ = os.Remove(file.Name()) }()
	if err := firstError(c.collect(ctx, node, file), file.Sync); err != nil {
		return err
	}
	if _, err := file.Seek(0, io.SeekStart); err != nil {
		return err
	}
	missing, err := support.MissingNodes(file)
	if err != nil {
		return fmt.Errorf("the support bundle is incomplete: %w", err)
	}
	if err := diskfile.Commit(file.Name(), path, false); err != nil {
		return err
	}
	if len(missing) > 0 {
		c.notice("no data from %s: run this command there too", strings.Join(missing, ", "))
	}
	return c.printDone("wrote %s; it contains names and addresses, so review it before you share it", path)
}

// collect asks lunard. If this machine's lunard does not answer, it collects this machine's part by itself.
func (c supportCommands) collect(ctx context.Context, node string, w io.Writer) error {
	probe, cancel := context.WithTimeout(ctx, supportProbeTimeout)
	defer cancel()
	_, silence := c.client.Version(probe)
	if silence == nil || c.remote != nil {
		return c.client.SupportBundle(ctx, node, w)
	}
	c.notice("lunard does not answer, so the bundle covers only this machine")
	host, _ := os.Hostname()
	archive := support.NewArchive(w)
	files := append(support.System(ctx), support.Failure("lunard", silence))
	return cmp.Or(ctx.Err(), archive.Add(cmp.Or(host, "local"), files), archive.Close())
}
