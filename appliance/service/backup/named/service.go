package named

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"

	"lunar/appliance/api"
	"lunar/appliance/cluster"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/machine/agent"
	"lunar/appliance/node/events"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/peers"
	"lunar/appliance/service/backup/destination"
)

// Service manages the named backup destinations, and implements destination.Connector.
type Service struct {
	Witness  bool
	StateDir string
	Log      *slog.Logger
	DB       *cluster.DB
	Events   *events.Recorder
	Peers    *peers.Client
	Agent    agent.Transport // of this node

	uses    useCounter
	trials  atomic.Int32 // that are running
	copying sync.Mutex   // held by updateCopy
}

// Connect implements destination.Connector.
func (s *Service) Connect(ctx context.Context, name string) (*destination.Connection, error) {
	all, err := s.DB.DestinationStore().List(ctx)
	if err != nil {
		return nil, operation.APIError(err)
	}
	done := s.uses.begin(name)
	c, err := listConnector{all, s.DB.Keyring, s.Agent, s.Log}.Connect(ctx, name)
	if err != nil {
		done()
		return nil, err
	}
	disconnect := c.Close
	c.Close = sync.OnceFunc(func() { disconnect(); done() })
	return c, nil
}

func describe(d records.Destination, schedules []records.Schedule) api.BackupDestination {
	out := api.BackupDestination{Name: d.Name, Schedules: schedulesUsing(d.Name, schedules)}
	_ = json.Unmarshal(d.Settings, &out.DestinationSettings) // a damaged record is listed, so that it can be removed
	out.Encrypted = len(d.SealedPassphrase) > 0
	out.Address = addressOf(out.DestinationSettings)
	return out
}

// BackupDestinations serves GET /v1/backup-destinations.
func (s *Service) BackupDestinations(ctx context.Context) ([]api.BackupDestination, error) {
	all, err := s.DB.DestinationStore().List(ctx)
	if err != nil {
		return nil, operation.APIError(err)
	}
	schedules, err := s.DB.ScheduleStore().List(ctx)
	out := make([]api.BackupDestination, len(all))
	for i, d := range all {
		out[i] = describe(d, schedules)
	}
	return out, operation.APIError(err)
}

func (s *Service) get(ctx context.Context, name string) (records.Destination, error) {
	all, err := s.DB.DestinationStore().List(ctx)
	d, found := find(all, strings.TrimPrefix(name, api.DestinationPrefix))
	if err == nil && !found {
		err = api.Errorf(api.NotFound, "there is no backup destination %.80q", name).
			WithHint("`lunarctl backup destination list` shows the names")
	}
	return d, operation.APIError(err)
}

func (s *Service) test(ctx context.Context, d records.Destination) (api.TestedDestination, error) {
	schedules, err := s.DB.ScheduleStore().List(ctx)
	if err != nil {
		return api.TestedDestination{}, operation.APIError(err)
	}
	return api.TestedDestination{BackupDestination: describe(d, schedules), Tests: s.tryEverywhere(ctx, d)}, nil
}

// TestBackupDestination serves POST /v1/backup-destinations/{name}/test.
func (s *Service) TestBackupDestination(ctx context.Context, name string) (api.TestedDestination, error) {
	d, err := s.get(ctx, name)
	if err != nil {
		return api.TestedDestination{}, err
	}
	return s.test(ctx, d)
}

// AddBackupDestination serves POST /v1/backup-destinations.
func (s *Service) AddBackupDestination(
	ctx context.Context, r api.DestinationSpec,
) (out api.TestedDestination, err error) {
	if err := normalize(&r); err != nil {
		return out, err
	}
	d, err := seal(s.DB.Keyring, r)
	if err != nil {
		return out, err
	}
	if err := s.reusePassphrase(ctx, &d); err != nil {
		return out, err
	}
	if err := s.ensureEncrypted(ctx, r, &d); err != nil {
		return out, err
	}
	if out, err = s.test(ctx, d); err != nil {
		return out, err
	}
	if failures := summarizeFailures(out.Tests); failures != "" && !r.Force {
		return out, api.Errorf(api.Refused, "the destination was not saved, because its test failed %s", failures)
	}
	err = s.DB.DestinationStore().Put(ctx, d, func(old records.Destination) (records.Destination, error) {
		next := d
		if r.Passphrase == "" {
			next.SealedPassphrase = old.SealedPassphrase
			next.RootPassphrase = old.RootPassphrase
		}
		out.Encrypted = len(next.SealedPassphrase) > 0
		if !r.Replace {
			return next, store.ErrExists
		}
		return next, checkPassphraseChange(s.DB.Keyring, old, r.Passphrase, out.Schedules)
	})
	if errors.Is(err, store.ErrExists) {
		return out, s.checkRepeated(ctx, r)
	}
	if err == nil {
		s.recordChange(ctx, "destination.add", "backup destination "+d.Name+" was set to "+out.Address)
	}
	return out, operation.APIError(err)
}

// hasClearTransport reports whether anyone on the network can read the traffic to a destination.
func hasClearTransport(d api.DestinationSettings) bool {
	return d.Type == api.DestinationNFS || strings.HasPrefix(strings.ToLower(d.Server), "http://")
}

// ensureEncrypted refuses backups that would cross the network in clear text, unless the request accepts that or the
// destination works that way already. An SMB server negotiates encryption for each mount, so it sets RequireEncryption
// instead. d is the record for r, and may have the passphrase of a removed destination.
func (s *Service) ensureEncrypted(ctx context.Context, r api.DestinationSpec, d *records.Destination) error {
	isSMB := r.Type == api.DestinationSMB
	if r.Unencrypted || r.Passphrase != "" || !isSMB && !hasClearTransport(r.DestinationSettings) {
		return nil
	}
	stored, err := s.get(ctx, r.Name)
	if err != nil && api.CodeOf(err) != api.NotFound {
		return err
	}
	if err != nil {
		stored.SealedPassphrase = d.SealedPassphrase // an existing destination keeps its own, or none
	}
	const hint = "set a passphrase (--passphrase-file), or allow unencrypted backups (--unencrypted)"
	switch old := describe(stored, nil); {
	case old.Encrypted:
		return nil
	case isSMB:
		d.RequireEncryption = true
		// Until 0.10: a node of 0.8 would mount the share without encryption.
		if err := s.Peers.Require(ctx, api.FeatureProtectionChoice); err != nil {
			return api.Errorf(api.Refused, "a node of the previous release would send the backups to %s unencrypted",
				addressOf(r.DestinationSettings)).WithHint("upgrade all nodes, " + hint)
		}
		return nil
	case hasClearTransport(old.DestinationSettings):
		return nil
	}
	return api.Errorf(api.Refused, "backups to %s would cross the network unencrypted",
		addressOf(r.DestinationSettings)).WithHint(hint)
}

// checkRepeated accepts a request for an existing name if the request would change nothing.
func (s *Service) checkRepeated(ctx context.Context, r api.DestinationSpec) error {
	d, err := s.get(ctx, r.Name)
	if err != nil {
		return err
	}
	passphrase, err := unsealPassphrase(s.DB.Keyring, d)
	if err != nil {
		return err
	}
	samePassphrase := r.Passphrase == "" || r.Passphrase == passphrase
	old, err := unseal(s.DB.Keyring, d)
	sameSettings := old.DestinationSettings == r.DestinationSettings && (!r.Unencrypted || !d.RequireEncryption)
	if err == nil && sameSettings && old.Secret == r.Secret && samePassphrase {
		return nil
	}
	return api.Errorf(api.Exists, "backup destination %s already exists with other settings", r.Name).
		WithHint("choose another name, or change the destination with --replace")
}

// RemoveBackupDestination serves DELETE /v1/backup-destinations/{name}. It does not contact the destination's server.
func (s *Service) RemoveBackupDestination(ctx context.Context, name string) error {
	d, err := s.get(ctx, name)
	if err != nil {
		return err
	}
	err = s.DB.DestinationStore().Remove(ctx, d.Name, func(schedules []records.Schedule) error {
		return s.checkUnused(ctx, d.Name, schedules)
	}, s.checkSamePassphrase)
	if err == nil {
		s.recordChange(ctx, "destination.remove", "backup destination "+d.Name+" was removed")
	}
	return operation.APIError(err)
}

func (s *Service) recordChange(ctx context.Context, kind, text string) {
	s.Events.Record(ctx, records.Event{Kind: kind, Text: text})
	s.updateCopy(ctx)
}
