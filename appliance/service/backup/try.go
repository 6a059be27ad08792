package backup

import (
	"context"

	"lunar/appliance/service/backup/destination"
)

// TryDestination returns why this node cannot use a destination, or nil. It writes nothing there.
func (svc *Service) TryDestination(ctx context.Context, to, envFile string) error {
	return svc.withDestination(ctx, to, envFile, 0, destination.Try)
}
