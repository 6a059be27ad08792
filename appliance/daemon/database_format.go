package daemon

import (
	"context"
	"errors"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/service/migrations"
	"lunar/internal/clock"
)

// A start waits this long for a database that loses its quorum or its space during a migration.
const (
	migrationPatience = time.Minute
	migrationPause    = 500 * time.Millisecond
)

// migrateDatabase converts the records of older releases before any part of the node reads them.
func (d *Daemon) migrateDatabase(ctx context.Context) error {
	for end := time.Now().Add(migrationPatience); ; {
		members, err := d.db.Members(ctx)
		if err == nil {
			_, err = migrations.Run(ctx, d.db.KV, migrations.FormatOf(members), d.log)
		}
		passing := errors.Is(err, store.ErrUnavailable) || errors.Is(err, store.ErrFull) || errors.Is(err, store.ErrConflict)
		if !passing || time.Now().After(end) || clock.Sleep(ctx, migrationPause) != nil {
			return err
		}
	}
}

// finishMigration migrates the database that a join or leave has brought, and again when the last member that writes
// an older format has been upgraded or removed.
func (d *Daemon) finishMigration(ctx context.Context) error {
	stored := 0
	return d.db.WatchMembers(ctx, func(members []records.Member) (err error) {
		if format := migrations.FormatOf(members); format > stored {
			stored, err = migrations.Run(ctx, d.db.KV, format, d.log)
		}
		return err
	})
}

// watchFormat stops the daemon when a newer release has converted the database, whose records it would misread.
func (d *Daemon) watchFormat(ctx context.Context) error {
	return d.db.KV.WatchPrefix(ctx, store.FormatKey, func() error {
		_, err := d.db.KV.StoredFormat(ctx)
		if errors.Is(err, store.ErrNewerFormat) {
			d.stopper.fail(err)
		}
		return err
	})
}
