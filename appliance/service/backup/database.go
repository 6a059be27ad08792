package backup

import (
	"context"
	"io"
	"os"
	"path/filepath"

	"lunar/appliance/api"
	"lunar/appliance/node/operation"
	"lunar/appliance/service/backup/dbsave"
	"lunar/appliance/service/backup/destination"
)

// DatabaseSaver writes the cluster's database to destinations.
type DatabaseSaver struct {
	Backups *Service
	Save    func(ctx context.Context) (api.Saved, io.ReadCloser, error)
}

// SaveDatabase adds the present database to a series at a destination.
func (d DatabaseSaver) SaveDatabase(
	ctx context.Context, to, envFile string, encrypt bool, series dbsave.Series,
) (out dbsave.Result, err error) {
	o, err := d.Backups.destinationOptions(to, envFile, 0)
	o.WritesDatabase = true
	if err == nil {
		err = o.LoadPassphrase(ctx)
	}
	if err != nil {
		return out, err
	}
	saved, file, err := d.Save(ctx)
	if err != nil {
		return out, err
	}
	defer func() { _ = file.Close() }()
	data, err := io.ReadAll(io.LimitReader(file, dbsave.MaxSize)) // Add refuses a part
	if err != nil {
		return out, err
	}
	err = d.Backups.withStore(ctx, o, func(ctx context.Context, s destination.Store) (err error) {
		o.Encrypt = encrypt // of each file; the folder is a plain one
		out, err = dbsave.Destination{Store: s, Options: o}.Add(ctx, series, data, saved.Time)
		return err
	})
	return out, err
}

// FetchDatabase copies a saved database from a destination into a private file in stateDir, and returns its
// path. It needs no running node. The caller removes the file.
func FetchDatabase(
	ctx context.Context, named destination.Connector, stateDir, from, envFile, wanted string,
) (path string, err error) {
	if err := os.MkdirAll(stateDir, 0o700); err != nil {
		return "", err
	}
	o, err := (&Service{deps: Deps{StateDir: stateDir, Named: named}}).destinationOptions(from, envFile, 0)
	if err == nil {
		err = o.LoadPassphrase(ctx)
	}
	if err != nil {
		return "", err
	}
	s, err := destination.Open(ctx, o)
	if err != nil {
		return "", err
	}
	defer s.Close()
	data, err := dbsave.Destination{Store: s, Options: o}.Fetch(ctx, wanted)
	if err != nil {
		return "", withShellNote(operation.APIError(err), o)
	}
	path = filepath.Join(stateDir, "fetched.db")
	return path, os.WriteFile(path, data, 0o600)
}
