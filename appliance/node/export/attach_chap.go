package export

import (
	"cmp"
	"crypto/subtle"

	"lunar/appliance/api"
	"lunar/appliance/cluster/members"
	"lunar/appliance/cluster/records"
)

// checkAttachmentCHAP checks the credentials of an attach, which may be nil.
func checkAttachmentCHAP(c *api.AttachmentCHAP) error {
	if c == nil {
		return nil
	}
	err := checkCHAP(api.SetCHAP{User: c.User, Secret: c.Secret})
	if c.MutualUser == "" && c.MutualSecret == "" {
		return err
	}
	err = cmp.Or(err, checkCHAP(api.SetCHAP{User: c.MutualUser, Secret: c.MutualSecret}))
	if err == nil && c.Secret == c.MutualSecret {
		return errSameSecrets
	}
	return err
}

// CheckTemporaryCHAP checks the credentials for a mapped backup or a replica's test. They may be nil only if optional.
func CheckTemporaryCHAP(c *api.AttachmentCHAP, optional bool) error {
	if c == nil && !optional {
		return api.Errorf(api.Invalid, "without CHAP, an allowed initiator name would suffice to read the disks").
			WithHint("upgrade lunarctl, which generates a secret; in the API, set chap with a user and a secret")
	}
	return checkAttachmentCHAP(c)
}

// adoptCHAP gives a target without hosts the credentials c, which may be nil. Under attached hosts
// they cannot change: those would fail at their next login.
func (svc *Service) adoptCHAP(t *records.Target, image string, c *api.AttachmentCHAP) error {
	switch {
	case c == nil:
	case len(t.Allow) == 0:
		t.CHAP = &records.CHAP{User: c.User, MutualUser: c.MutualUser}
		t.CHAP.Sealed = svc.deps.DB.Seal(members.Secret(c.Secret), chapSealLabel(t.Name, c.User))
		if c.MutualUser != "" {
			t.CHAP.MutualSealed = svc.deps.DB.Seal(members.Secret(c.MutualSecret),
				mutualSealLabel(t.Name, c.MutualUser))
		}
	case !svc.hasCHAP(t, c):
		return api.Errorf(api.Refused, "hosts are attached to image %s with other CHAP credentials, or without CHAP",
			image).
			WithHint("detach them first")
	}
	return nil
}

func (svc *Service) hasCHAP(t *records.Target, c *api.AttachmentCHAP) bool {
	if t.CHAP == nil {
		return false
	}
	own, err := svc.deps.Exports.credentials(t)
	return err == nil && own.User == c.User && own.MutualUser == c.MutualUser &&
		subtle.ConstantTimeCompare(own.Secret, []byte(c.Secret))&
			subtle.ConstantTimeCompare(own.MutualSecret, []byte(c.MutualSecret)) == 1
}
