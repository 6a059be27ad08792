package main

import (
	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
)

const noCHAPUsage = "require no CHAP secret: anyone who claims an allowed initiator name can read the data"

// generateCHAP returns the credentials for a temporary target, or nil with --no-chap.
func generateCHAP(noCHAP bool) *api.AttachmentCHAP {
	if noCHAP {
		return nil
	}
	return api.GenerateCHAP()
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
