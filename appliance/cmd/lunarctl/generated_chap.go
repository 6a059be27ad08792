package main

import (
	"context"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
)

const noCHAPUsage = "require no CHAP secret: anyone who claims an allowed initiator name can read the data"

// generateCHAP returns the credentials for a temporary target, or nil with --no-chap.
// Until 0.10: a 0.8 node has no CHAP for such targets, and refuses the field NoCHAP, which is therefore cleared.
func (c *cli) generateCHAP(ctx context.Context, noCHAP *bool) (chap *api.AttachmentCHAP, _ error) {
	v, err := c.client.Version(ctx)
	if err != nil {
		return nil, err
	}
	switch supported := slices.Contains(v.Features, api.FeatureProtectionChoice); {
	case *noCHAP:
		*noCHAP = supported
	case !supported:
		return nil, api.Errorf(api.Refused, "node %s cannot require CHAP for this target", v.Node).
			WithHint("upgrade it; or use --no-chap, so that an allowed initiator name suffices to read the data")
	default:
		chap = api.GenerateCHAP()
	}
	return chap, nil
}

// loginText returns the lines that tell how to log in with generated credentials, which may be nil.
func loginText(target string, chap *api.AttachmentCHAP) display.Text {
	if chap == nil {
		return ""
	}
	return display.Sprintf("\nCHAP user %s, secret %s (shown only once); on Linux, after discovery:"+
		"\n  iscsiadm -m node -T %s -o update -n node.session.auth.authmethod -v CHAP \\"+
		"\n    -n node.session.auth.username -v %s -n node.session.auth.password -v %s"+
		"\n  iscsiadm -m node -T %s --login", chap.User, chap.Secret, target, chap.User, chap.Secret, target)
}

// mappedBackup is the output of `backup map`.
type mappedBackup struct {
	api.BackupMapping
	CHAP *api.AttachmentCHAP `json:"chap,omitempty"`
}

// startedTest is the output of `replica test`.
type startedTest struct {
	api.ReplicaTest
	CHAP *api.AttachmentCHAP `json:"chap,omitempty"`
}
