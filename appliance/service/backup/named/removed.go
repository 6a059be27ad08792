package named

import (
	"cmp"
	"context"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
)

// A destination's record may hold the only copy of its passphrase. So the passphrase outlasts the destination, until
// root purges it.

// reusePassphrase gives a destination without a passphrase that of a removed one with the same name and address.
func (s *Service) reusePassphrase(ctx context.Context, d *records.Destination) error {
	if len(d.SealedPassphrase) > 0 {
		return nil
	}
	removed, err := s.DB.DestinationStore().Removed(ctx)
	if old, found := find(removed, d.Name); found && describe(old, nil).Address == describe(*d, nil).Address {
		d.SealedPassphrase = old.SealedPassphrase
		d.RootPassphrase = old.RootPassphrase && !describe(*d, nil).RemoteOnly
	}
	return operation.APIError(err)
}

// checkSamePassphrase refuses a removal that would overwrite the kept passphrase of an earlier destination.
func (s *Service) checkSamePassphrase(old, next records.Destination) error {
	kept, oldErr := unsealPassphrase(s.DB.Keyring, old)
	given, nextErr := unsealPassphrase(s.DB.Keyring, next)
	if oldErr == nil && nextErr == nil && kept == given {
		return nil
	}
	return api.Errorf(api.Refused, "another passphrase is still kept for an earlier destination %s at %s",
		old.Name, describe(old, nil).Address).
		WithHint("if no backup needs that passphrase, as root: lunarctl backup destination purge %s", old.Name)
}

// PurgeBackupDestination serves POST /v1/backup-destinations/{name}/purge.
func (s *Service) PurgeBackupDestination(ctx context.Context, name string) error {
	removed, err := s.DB.DestinationStore().Removed(ctx)
	if err != nil {
		return operation.APIError(err)
	}
	d, found := find(removed, strings.TrimPrefix(name, api.DestinationPrefix))
	if !found {
		var names []string
		for _, other := range removed {
			names = append(names, other.Name)
		}
		return api.Errorf(api.NotFound, "no passphrase is kept for a removed destination %.80q", name).
			WithHint("passphrases are kept for: %s", cmp.Or(strings.Join(names, ", "), "none"))
	}
	if err := s.DB.DestinationStore().Purge(ctx, d.Name); err != nil {
		return operation.APIError(err)
	}
	s.Events.Record(ctx, records.Event{Kind: "destination.purge",
		Text: "the passphrase of the removed backup destination " + d.Name + " was deleted"})
	return nil
}
