package driver

import (
	"cmp"
	"crypto/hmac"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/integrations/csi/host"
)

// minKeyLength is in characters. Whoever sees a login or a CHAP user can try keys at leisure.
const minKeyLength = 32

// chapKeyFile names a file with one key in each line, or is empty. The controller and the nodes derive
// each volume's credentials from a key, so Kubernetes passes on only the user's name. New attachments get
// the first key; the others serve those that exist. The file is read at each use.
type chapKeyFile string

func (f chapKeyFile) keys() ([]string, error) {
	if f == "" {
		return nil, nil
	}
	data, err := os.ReadFile(string(f))
	if err != nil {
		return nil, fmt.Errorf("CHAP keys: %w", err)
	}
	return parseKeys(string(data))
}

func parseKeys(text string) ([]string, error) {
	keys := strings.Fields(strings.TrimPrefix(text, "\ufeff"))
	if len(keys) == 0 || slices.ContainsFunc(keys, func(key string) bool { return len(key) < minKeyLength }) {
		return nil, fmt.Errorf("CHAP keys: each line must be a random word of at least %d characters", minKeyLength)
	}
	return keys, nil
}

// deriveCHAP returns a target's credentials. Attached volumes depend on them, so they must never change.
func deriveCHAP(key, target string) host.MutualCHAP {
	derive := func(use string) string {
		mac := hmac.New(sha256.New, []byte(key))
		_, _ = mac.Write([]byte(use + " " + target))
		return fmt.Sprintf("%.16x", mac.Sum(nil))
	}
	return host.MutualCHAP{
		User: "csi-" + derive("user"), Secret: derive("host"), TargetUser: "lunar", TargetSecret: derive("target"),
	}
}

// forAttachment returns the credentials with which to attach a host, or nil to leave them as they are.
func (f chapKeyFile) forAttachment(a api.Attachment) (*api.AttachmentCHAP, error) {
	keys, err := f.keys()
	for _, key := range keys {
		if c := deriveCHAP(key, a.Target); len(a.Hosts) == 0 || c.User == a.CHAPUser {
			return &api.AttachmentCHAP{
				User: c.User, Secret: c.Secret, MutualUser: c.TargetUser, MutualSecret: c.TargetSecret,
			}, nil
		}
	}
	return nil, err
}

// forLogin returns the credentials of the LUN's CHAP user.
func (f chapKeyFile) forLogin(l *host.LUN) (host.MutualCHAP, error) {
	keys, err := f.keys()
	for _, key := range keys {
		if c := deriveCHAP(key, l.Target); c.User == l.CHAPUser {
			return c, nil
		}
	}
	return host.MutualCHAP{}, cmp.Or(err, errors.New("this node lacks the CHAP key with which the volume was "+
		"attached: put it into the chart's chapSecret, or stop the volume's pods until it is detached"))
}
