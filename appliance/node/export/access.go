package export

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/members"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
	"lunar/iscsi"
)

// chapSealLabel and mutualSealLabel return the labels that bind a sealed secret to its use.
func chapSealLabel(target, user string) string   { return "chap " + target + " " + user }
func mutualSealLabel(target, user string) string { return "mutual " + target + " " + user }

// parseGrant checks a list of initiators, and returns the change that admits them to a target.
func parseGrant(initiators ...string) (func(*records.Target), error) {
	names := normalizeMembers(initiators)
	switch {
	case slices.Equal(names, []string{api.AllInitiators}):
		return (*records.Target).AllowEveryone, nil
	case slices.Contains(names, api.AllInitiators):
		return nil, api.Errorf(api.Invalid, "allow either %s or named initiators", api.AllInitiators)
	case len(names) > records.MaxAllow:
		return nil, api.Errorf(api.Full, "a target allows at most %d initiators", records.MaxAllow)
	}
	for _, name := range names {
		if err := iscsi.ValidName(name); err != nil {
			return nil, operation.APIError(err)
		}
	}
	return func(t *records.Target) {
		for _, name := range names {
			t.AllowInitiator(name)
		}
	}, nil
}

// Allow serves PUT /v1/targets/{target}/allow/{initiator}. The first entry restricts an open target to its allow list.
func (svc *Service) Allow(ctx context.Context, name, initiator string, force bool) error {
	return svc.AllowInitiators(ctx, name, []string{initiator}, force)
}

// AllowInitiators is Allow for several initiators in one step.
func (svc *Service) AllowInitiators(ctx context.Context, name string, initiators []string, force bool) error {
	grant, err := parseGrant(initiators...)
	if err != nil {
		return err
	}
	who := describeMembers(initiators)
	if who == api.AllInitiators {
		who = "every initiator"
	}
	r := revocation{svc: svc, force: force,
		hint: "keep its access with `lunarctl target restrict`, or use --force to end its sessions"}
	return r.apply(ctx, name, "target.allow", who+" may log in", func(t *records.Target) error {
		wasOpen := !t.Restricted
		grant(t)
		if !wasOpen || !t.Restricted {
			return nil
		}
		return r.check(ctx, t.Name, allowList(t))
	})
}

// Disallow serves DELETE /v1/targets/{target}/allow/{initiator}. After the last entry is removed, no initiator may log
// in.
func (svc *Service) Disallow(ctx context.Context, name, initiator string, force bool) error {
	initiator = strings.ToLower(initiator)
	r := revocation{svc: svc, force: force, hint: logOutHint}
	return r.apply(ctx, name, "target.disallow", initiator+" was removed from the access list",
		func(t *records.Target) error {
			if !slices.Contains(t.Allow, initiator) {
				return api.Errorf(api.NotFound, "%s is not on the access list of target %s", initiator, t.Name)
			}
			t.RemoveHost(initiator)
			return r.check(ctx, t.Name, allowList(t))
		})
}

// SetCHAP serves PUT /v1/targets/{target}/chap.
func (svc *Service) SetCHAP(ctx context.Context, name string, r api.SetCHAP) error {
	if err := checkCHAP(r); err != nil {
		return err
	}
	revoked := newCHAPRevocation(svc, r)
	return revoked.apply(ctx, name, "target.chap", describeCHAPChange(r), func(t *records.Target) error {
		return revoked.changeCHAP(ctx, t, r)
	})
}

func describeCHAPChange(r api.SetCHAP) string {
	if r.Remove {
		return "CHAP was removed"
	}
	return "CHAP was set for user " + r.User
}

func (svc *Service) applyCHAP(t *records.Target, r api.SetCHAP) error {
	switch {
	case r.Remove && r.Mutual && t.CHAP != nil:
		t.CHAP.MutualUser, t.CHAP.MutualSealed = "", nil
	case r.Remove:
		t.CHAP = nil
	case r.Mutual && t.CHAP == nil:
		return api.Errorf(api.Refused, "target %s has no CHAP yet", t.Name).
			WithHint("set the initiator's secret first, without --mutual")
	case r.Mutual:
		t.CHAP.MutualUser = r.User
		t.CHAP.MutualSealed = svc.deps.DB.Seal(members.Secret(r.Secret), mutualSealLabel(t.Name, r.User))
	case t.CHAP == nil:
		t.CHAP = &records.CHAP{User: r.User, Sealed: svc.deps.DB.Seal(members.Secret(r.Secret), chapSealLabel(t.Name, r.User))}
	default:
		t.CHAP.User, t.CHAP.Sealed = r.User, svc.deps.DB.Seal(members.Secret(r.Secret), chapSealLabel(t.Name, r.User))
	}
	return svc.checkSecretsDiffer(t)
}

// maxCHAPLength bounds CHAP_N and a secret, in bytes (RFC 7143 §12.1).
const maxCHAPLength = 255

func checkCHAP(r api.SetCHAP) error {
	switch {
	case r.Force && r.KeepSessions:
		return api.Errorf(api.Invalid, "use either --force or --keep-sessions")
	case r.Remove:
		return nil
	case r.User == "" || len(r.User) > maxCHAPLength:
		return api.Errorf(api.Invalid, "a CHAP user name must have 1 to %d bytes", maxCHAPLength)
	case len(r.Secret) < iscsi.MinSecret || len(r.Secret) > maxCHAPLength:
		return api.Errorf(api.Invalid, "the CHAP secret has %d bytes", len(r.Secret)).
			WithHint("use a secret of %d to %d bytes (some initiators accept at most 16)",
				iscsi.MinSecret, maxCHAPLength)
	}
	return nil
}

var errSameSecrets = api.Errorf(api.Invalid, "the initiator's and the target's secret are the same").
	WithHint("use two different secrets")

// checkSecretsDiffer refuses the same secret for both directions, as RFC 7143 §9.2.1 requires.
func (svc *Service) checkSecretsDiffer(t *records.Target) error {
	if t.CHAP == nil || t.CHAP.MutualUser == "" {
		return nil
	}
	c, err := svc.deps.Exports.credentials(t)
	if err == nil && bytes.Equal(c.Secret, c.MutualSecret) {
		return errSameSecrets
	}
	return nil
}

// changeAdmission is changeAccess for the allow list and CHAP, which a host or a host group may manage.
func (svc *Service) changeAdmission(
	ctx context.Context, name, kind, what string, change func(*records.Target) error,
) error {
	return svc.changeAccess(records.WithTargetCheck(ctx, checkUnmanaged), name, kind, what, change)
}

// changeAccess changes a target's access rules in the database and then in the server.
func (svc *Service) changeAccess(ctx context.Context, name, kind, what string, change func(*records.Target) error) error {
	end, err := svc.deps.Changes.Acquire(ctx)
	if err != nil {
		return err
	}
	defer end()
	t, err := svc.currentTarget(ctx, name)
	if err != nil {
		return err
	}
	record, err := svc.deps.DB.UpdateTarget(ctx, t.name, change)
	if err != nil {
		return operation.APIError(err)
	}
	policy, accessErr := svc.deps.Exports.accessPolicy(&record)
	if err := svc.deps.Exports.Gate.set(t.name, policy); err != nil {
		return operation.APIError(errors.Join(accessErr, err))
	}
	svc.deps.Exports.mu.Lock()
	t.record = record
	svc.deps.Exports.publishSubset(record)
	if t.reason = ""; accessErr != nil {
		t.reason = accessErr.Error()
	}
	svc.deps.Exports.mu.Unlock()
	svc.deps.Events.Record(ctx, records.Event{Kind: kind, Target: t.name,
		Text: fmt.Sprintf("target %s: %s", t.name, what)})
	return operation.APIError(svc.deps.Exports.dropForbidden(ctx, t.name))
}
