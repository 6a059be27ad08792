package alerts

import (
	"context"
	"encoding/json"
	"errors"

	"lunar/appliance/api"
	"lunar/appliance/cluster/members"
	"lunar/appliance/cluster/records"
)

// openSettings returns a channel's settings with their secrets.
func openSettings(keys *members.Keyring, c records.AlertChannel) (settings api.SetAlertChannel, err error) {
	plain, err := keys.Unseal(c.Sealed, sealUse(c.Name))
	if err != nil || json.Unmarshal([]byte(plain), &settings) != nil {
		return settings, errors.New(
			"its settings cannot be decrypted with this node's secret key: add the channel again")
	}
	return settings, nil
}

func withoutSecrets(c *api.SetAlertChannel) *api.AlertSettings {
	return &api.AlertSettings{
		CA: c.CA, RemoteOnly: c.RemoteOnly, Server: c.Server, TLS: c.TLS, From: c.From, To: c.To, User: c.User,
	}
}

// resolveOptions puts the stored secret into a request that keeps it, and checks that RemoteOnly can be held.
func (s *Service) resolveOptions(ctx context.Context, name string, r *api.SetAlertChannel) error {
	if r.KeepSecret {
		channel, err := s.channel(ctx, name)
		if err != nil {
			return err
		}
		stored, err := openSettings(s.deps.DB.Keyring, channel)
		if err == nil {
			err = keepSecret(r, &stored)
		}
		if err != nil {
			return api.Errorf(api.Invalid, "alert channel %s: %v", name, err)
		}
	}
	if r.RemoteOnly && namesLocalHost(r.URL) {
		return api.Errorf(api.Invalid, "alert channel %s: %v", name, errLocalAddress).
			WithHint("root can add it on a node: lunarctl alert add %s --type %s", name, r.Type).
			WithReason(api.NeedsRoot)
	}
	return nil
}

// keepSecret copies the secret from stored to r, unless r would send it elsewhere or less safely.
func keepSecret(r, stored *api.SetAlertChannel) error {
	if r.URL != "" || r.Password != "" {
		return errors.New("specify a secret or keep the stored secret, not both")
	}
	if r.Type == api.AlertMail {
		if err := normalizeServer(r); err != nil {
			return err
		}
	}
	if r.Type != stored.Type || r.CA != stored.CA {
		return errors.New("to change the type or CA certificate, enter the URL or the password again")
	}
	if r.Server != stored.Server || r.TLS != stored.TLS || r.User != stored.User {
		return errors.New("to change the server, TLS mode or user, enter the password again")
	}
	r.URL, r.Password, r.KeepSecret = stored.URL, stored.Password, false
	r.RemoteOnly = r.RemoteOnly || stored.RemoteOnly
	return nil
}
