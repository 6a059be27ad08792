package daemon

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"

	"lunar/appliance/api"
	"lunar/appliance/cluster/members"
	"lunar/appliance/config"
	"lunar/appliance/node/networks"
	"lunar/appliance/node/operation"
	"lunar/appliance/service/backup"
	"lunar/appliance/service/clusterops"
)

// restoreFile replaces this node's cluster database with a saved one. It prints JSON because
// lunarctl runs it: an api.Saved, or an api.Error as the last line of stderr.
func restoreFile(ctx context.Context, c config.Config, o *commandOptions, stdout, stderr io.Writer) int {
	file := o.restore
	if o.from != "" {
		var err error
		file, err = backup.FetchDatabase(ctx, offlineDestinations(c.StateDir), c.StateDir, o.from, o.envFile, o.restore)
		defer func() { _ = os.Remove(file) }()
		if err != nil {
			return printResult(nil, err, stdout, stderr)
		}
	}
	log := slog.New(slog.NewTextHandler(stderr, &slog.HandlerOptions{Level: slog.LevelError}))
	saved, err := members.Restore(ctx, members.RestoreOptions{
		Dir: c.StateDir, Node: c.Node.Name, Config: c.Cluster, File: file, Force: o.force, Log: log,
		Network: networks.NewFabric(&c, log),
	})
	return printResult(clusterops.SavedOf(saved), err, stdout, stderr)
}

// leaveOffline makes this a standalone node while lunard is stopped. It prints JSON like
// restoreFile.
func leaveOffline(c config.Config, stdout, stderr io.Writer) int {
	id, err := members.Forget(c.StateDir)
	return printResult(api.Cluster{ID: id, Node: c.Node.Name}, err, stdout, stderr)
}

// acceptDatabase accepts an external etcd that was restored to an older state as the cluster's
// database.
func acceptDatabase(ctx context.Context, c config.Config, stdout, stderr io.Writer) int {
	log := slog.New(slog.NewTextHandler(stderr, &slog.HandlerOptions{Level: slog.LevelError}))
	err := members.AcceptExternal(ctx, members.Options{Dir: c.StateDir, Node: c.Node.Name, Config: c.Cluster, Log: log})
	if err != nil {
		_, _ = fmt.Fprintln(stderr, "lunard:", err)
		return exitFailed
	}
	_, _ = fmt.Fprintln(stdout, "the database is accepted: start lunard on all nodes")
	return exitOK
}

func printResult(value any, err error, stdout, stderr io.Writer) int {
	if err == nil {
		err = json.NewEncoder(stdout).Encode(value)
	}
	if err == nil {
		return exitOK
	}
	var refused *api.Error
	if errors.As(operation.APIError(err), &refused) {
		_ = json.NewEncoder(stderr).Encode(refused)
	}
	return exitFailed
}
