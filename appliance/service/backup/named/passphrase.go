package named

import (
	"cmp"
	"context"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/members"
	"lunar/appliance/cluster/records"
	"lunar/appliance/machine/shares"
	"lunar/appliance/node/operation"
	"lunar/appliance/service/backup/destination"
)

// passphraseUse omits the server, which never receives the passphrase. So the passphrase survives a new address.
func passphraseUse(name string) string { return "backup passphrase " + name }

func checkPassphrase(passphrase string) error {
	if passphrase == "" {
		return nil
	}
	return cmp.Or(shares.CheckText("passphrase", passphrase), destination.CheckPassphrase(passphrase))
}

func unsealPassphrase(keys *members.Keyring, d records.Destination) (string, error) {
	if len(d.SealedPassphrase) == 0 {
		return "", nil
	}
	passphrase, err := keys.Unseal(d.SealedPassphrase, passphraseUse(d.Name))
	if err != nil {
		return "", api.Errorf(api.Refused, "this node's secret key cannot decrypt the passphrase of %s", d.Name).
			WithHint("add the destination again with --replace and its passphrase")
	}
	return string(passphrase), nil
}

// Passphrase implements destination.Connector.
func (c listConnector) Passphrase(_ context.Context, name string) (destination.Passphrase, error) {
	d, _ := find(c.all, name) // Connect reports a missing destination
	text, err := unsealPassphrase(c.keys, d)
	return destination.Passphrase{Text: text, FromRoot: d.RootPassphrase}, err
}

// Passphrase implements destination.Connector.
func (s *Service) Passphrase(ctx context.Context, name string) (destination.Passphrase, error) {
	all, err := s.DB.DestinationStore().List(ctx)
	if err != nil {
		return destination.Passphrase{}, operation.APIError(err)
	}
	return listConnector{all: all, keys: s.DB.Keyring}.Passphrase(ctx, name)
}

// checkPassphraseChange refuses a replacement that would make existing backups unreadable, or break the schedules that
// use the destination. The old record may hold the only copy of its passphrase.
func checkPassphraseChange(keys *members.Keyring, old records.Destination, given string, schedules []string) error {
	stored, err := unsealPassphrase(keys, old)
	switch {
	case given == "":
		return err
	case stored != "" && stored != given:
		return api.Errorf(api.Refused, "the passphrase of %s cannot be changed, because its backups need it", old.Name).
			WithHint("omit the passphrase to keep it, or add another destination with a new folder")
	case len(old.SealedPassphrase) == 0 && len(schedules) > 0:
		return api.Errorf(api.Refused, "schedule %s uses %s without a passphrase",
			strings.Join(schedules, ", "), old.Name).WithHint("add another destination with a new folder")
	}
	return nil
}
