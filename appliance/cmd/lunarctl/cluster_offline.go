package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
)

// offlineDaemon runs the lunard binary for operations on a stopped node.
type offlineDaemon struct {
	config, stateDir string

	input io.Reader // its standard input; may be nil
}

func (o *offlineDaemon) addFlags(cmd *cobra.Command) {
	cmd.Flags().StringVar(&o.config, "config", "", "configuration file of the stopped lunard (default: lunard's own)")
	cmd.Flags().StringVar(&o.stateDir, "state-dir", "", "lunard's state directory (default: as configured)")
}

func (o *offlineDaemon) args(args ...string) []string {
	if o.config != "" {
		args = append(args, "--config", o.config)
	}
	if o.stateDir != "" {
		args = append(args, "--state-dir", o.stateDir)
	}
	return args
}

// findLunard looks for lunard beside this binary, in the sbin folders, and on the PATH.
func findLunard() (string, error) {
	places := []string{"/usr/sbin/lunard", "/usr/local/sbin/lunard"}
	if self, err := os.Executable(); err == nil {
		places = append([]string{filepath.Join(filepath.Dir(self), "lunard")}, places...)
	}
	for _, path := range places {
		if _, err := exec.LookPath(path); err == nil {
			return path, nil
		}
	}
	path, err := exec.LookPath("lunard")
	if err != nil {
		return "", api.Errorf(api.NotFound, "lunard, which performs this operation, was not found").
			WithHint("add its folder to PATH")
	}
	return path, nil
}

// call runs lunard and reads its answer.
func (o *offlineDaemon) call(ctx context.Context, answer any, args ...string) error {
	path, err := findLunard()
	if err != nil {
		return err
	}
	var out, stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, path, o.args(args...)...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = o.input, &out, &stderr
	if err := cmd.Run(); err != nil {
		return daemonError(err, stderr.String())
	}
	if err := json.Unmarshal(out.Bytes(), answer); err != nil {
		return api.Errorf(api.Failed, "lunard's answer cannot be read: %v", err).
			WithHint("check that lunarctl and lunard are the same version")
	}
	return nil
}

func (c clusterCommands) restore(ctx context.Context, o *offlineDaemon, force bool, args ...string) error {
	if force {
		args = append(args, "--force")
	}
	var saved api.Saved
	if err := o.call(ctx, &saved, args...); err != nil {
		return err
	}
	return c.printOne(saved, "restored: the database that node %s saved at %s, revision %d; start lunard now, "+
		"then have the other nodes leave with --force and join again",
		saved.Node, timeCell(saved.Time), saved.Revision)
}

// daemonError returns the JSON error on the last line of lunard's standard error, or else err.
func daemonError(err error, stderr string) error {
	lines := strings.Split(strings.TrimSpace(stderr), "\n")
	refused := &api.Error{}
	if json.Unmarshal([]byte(lines[len(lines)-1]), refused) == nil && refused.Message != "" {
		return refused
	}
	var exit *exec.ExitError
	if !errors.As(err, &exit) {
		return err
	}
	return api.Errorf(api.Failed, "lunard: %v: %s", err, strings.TrimSpace(stderr))
}

// leaveOffline leaves the cluster on a node whose lunard does not start because it was evicted.
func (c clusterCommands) leaveOffline(ctx context.Context, o *offlineDaemon, unreachable error) error {
	var was api.Cluster
	if err := o.call(ctx, &was, "--leave"); err != nil {
		if api.CodeOf(err) == api.NotFound {
			return unreachable
		}
		return err
	}
	return c.printOne(was, "%s has forgotten cluster %s; start lunard, and evict %s there if that was not done", was.Node, was.ID, was.Node)
}

func (c clusterCommands) restoreCommand() *cobra.Command {
	var o offlineDaemon
	var force bool
	var from destinationFlags
	var passphraseFile string
	cmd := &cobra.Command{
		Use:   "restore FILE [--passphrase-file FILE | --from DESTINATION [--env-file FILE]] [--force]",
		Short: "Restore a saved database after a permanent loss of quorum",
		Args:  cobra.ExactArgs(1), DisableFlagsInUseLine: true,
		RunE: c.withClient(func(ctx context.Context, args []string) error {
			if err := rejectPipe(args[0], "the database to restore"); err != nil {
				return err
			}
			switch isFile := from.location == "" && from.envFile == ""; {
			case passphraseFile != "" && !isFile:
				return usagef("--passphrase-file cannot be combined with --from or --env-file")
			case passphraseFile != "":
				return c.restoreEncrypted(ctx, &o, force, args[0], passphraseFile)
			case isFile:
				return c.restore(ctx, &o, force, "--restore", args[0])
			}
			location, envFile, err := from.resolve()
			if err != nil {
				return err
			}
			return c.restore(ctx, &o, force, "--restore", args[0], "--from", location, "--env-file", envFile)
		}),
		Example: "lunarctl cluster restore /root/cluster-2026-01-31 --passphrase-file passphrase.txt\n" +
			"lunarctl cluster restore newest --from /mnt/backup",
		ValidArgsFunction: c.completeArguments(fileNames),
	}
	cmd.Long = "Replace this node's database with a saved file. lunard must be stopped on all nodes of the " +
		"cluster;\nthe other nodes then leave with --force and join again. The previous database is kept " +
		"next to the\nrestored database. With --from, FILE selects a file that a schedule has saved: newest, " +
		"or a prefix\nof its name, such as 20260131."
	from.add(cmd, "from")
	cmd.Flags().StringVar(&passphraseFile, "passphrase-file", "", "the passphrase that 'cluster save' was given")
	o.addFlags(cmd)
	cmd.Flags().BoolVar(&force, "force", false,
		"overwrite even the database of another cluster, or of a standalone node")
	return cmd
}
