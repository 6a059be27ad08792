package export

import (
	"context"
	"errors"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/cluster/members"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
)

// errNoSecret is why a target is closed that was restored without a secret.
var errNoSecret = errors.New("it was restored without its CHAP secret; " +
	"set that with `lunarctl target chap IQN --user USER`")

// SetupAccess gives package setup the identities, secrets and targets of a Service.
type SetupAccess struct{ svc *Service }

// NewSetupAccess returns a SetupAccess.
func NewSetupAccess(svc *Service) SetupAccess { return SetupAccess{svc} }

// IsAttachment reports whether a target is one that AttachImage makes and names.
func IsAttachment(target string) bool { return isAttached(target) }

// ValidDiskID reports whether an image may have that identity.
func ValidDiskID(id records.DiskID) bool {
	return naaForm.MatchString(id.NAA) && serialForm.MatchString(id.Serial)
}

// CheckCredentials refuses a CHAP user and secret that SetCHAP would refuse.
func CheckCredentials(user, secret string) error {
	return checkCHAP(api.SetCHAP{User: user, Secret: secret})
}

// StoredDiskID returns the identity that is stored with an image, or zero.
func (a SetupAccess) StoredDiskID(ctx context.Context, volume, path string) (records.DiskID, error) {
	return diskIDStore(a).load(ctx, volume, path)
}

// StoreDiskID stores an identity with an image.
func (a SetupAccess) StoreDiskID(ctx context.Context, volume, path string, id records.DiskID) error {
	return diskIDStore(a).store(ctx, volume, records.LUN{Path: path, NAA: id.NAA, Serial: id.Serial})
}

// Secrets returns the CHAP secrets of a target that has CHAP. One that cannot be unsealed is empty.
func (a SetupAccess) Secrets(t *records.Target) (secret, mutual string) {
	first, _ := a.svc.deps.DB.Unseal(t.CHAP.Sealed, chapSealLabel(t.Name, t.CHAP.User))
	second, _ := a.svc.deps.DB.Unseal(t.CHAP.MutualSealed, mutualSealLabel(t.Name, t.CHAP.MutualUser))
	return string(first), string(second)
}

// Seal returns the stored form of a target's credentials. An empty secret stays empty, which closes the target.
func (a SetupAccess) Seal(target string, users api.CHAP, secret, mutual string) *records.CHAP {
	c := &records.CHAP{User: users.User, MutualUser: users.MutualUser}
	if secret != "" {
		c.Sealed = a.svc.deps.DB.Seal(members.Secret(secret), chapSealLabel(target, c.User))
	}
	if mutual != "" {
		c.MutualSealed = a.svc.deps.DB.Seal(members.Secret(mutual), mutualSealLabel(target, c.MutualUser))
	}
	return c
}

// Serve makes the nodes apply a target's record now, and fails unless this one serves those LUNs of it.
// Another node that does not answer follows by its watch.
func (a SetupAccess) Serve(ctx context.Context, name string, luns []uint16) error {
	if err := a.svc.syncTarget(ctx, name); err != nil {
		return operation.APIError(err)
	}
	syncTargetCall.OnOthers(ctx, a.svc.deps.Peers, name)
	end, err := a.svc.deps.Changes.Acquire(ctx)
	if err != nil {
		return err
	}
	defer end()
	if a.svc.deps.Exports.RetryLUNs(ctx) {
		a.svc.deps.Exports.UpdateAccessStates()
	}
	t, err := a.svc.deps.Exports.target(name)
	if err != nil {
		return err
	}
	for number, l := range a.svc.deps.Exports.lunsOf(t) {
		if slices.Contains(luns, number) && l.unit == nil {
			return api.Errorf(api.Unavailable, "LUN %d of %s is unavailable: %s", number, name, l.reason)
		}
	}
	return nil
}
