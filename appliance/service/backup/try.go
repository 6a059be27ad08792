package backup

import (
	"cmp"
	"context"

	"lunar/appliance/service/backup/dbsave"
	"lunar/appliance/service/backup/destination"
)

// TryDestination returns why this node cannot back a volume up to a destination, or nil. It writes nothing there.
func (svc *Service) TryDestination(ctx context.Context, to, envFile, volumeID string, encrypt bool) error {
	o, err := svc.destinationOptions(to, envFile, 0)
	if err == nil {
		err = o.LoadPassphrase(ctx)
	}
	if err != nil {
		return err
	}
	o.Encrypt = encrypt || o.HasPassphrase()
	return svc.withStore(ctx, o, func(ctx context.Context, s destination.Store) error {
		return destination.Try(ctx, s, volumeID)
	})
}

// TryDatabaseDestination is TryDestination for a series of saved databases.
func (svc *Service) TryDatabaseDestination(ctx context.Context, to, envFile, seriesID string, encrypt bool) error {
	o, err := svc.destinationOptions(to, envFile, 0)
	o.WritesDatabase = true
	if err == nil {
		err = o.LoadPassphrase(ctx)
	}
	if err != nil {
		return err
	}
	return svc.withStore(ctx, o, func(ctx context.Context, s destination.Store) error {
		o.Encrypt = encrypt // of each file; the folder is a plain one
		return dbsave.Destination{Store: s, Options: o}.Try(ctx, seriesID)
	})
}

// ExerciseDestination runs destination.Exercise from this node.
func (svc *Service) ExerciseDestination(ctx context.Context, to, envFile string, images bool) error {
	o, err := svc.destinationOptions(to, envFile, 0)
	if err != nil {
		return err
	}
	var failure error // withStore would reduce it to its cause, without the operation
	err = svc.withStore(ctx, o, func(ctx context.Context, s destination.Store) error {
		failure = destination.Exercise(ctx, s, images)
		return nil
	})
	return cmp.Or(err, failure)
}
