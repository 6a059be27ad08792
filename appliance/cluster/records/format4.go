package records

import (
	"encoding/json"
	"strings"
)

// Until 0.10: a running 0.8 node writes these prefixes again after package migrations has removed them, so each read
// removes them too. Delete this file then.
const (
	format4ScheduleMark = "needs a later release: "
	format4TOTPMark     = "totp:"
)

// UnmarshalJSON implements json.Unmarshaler.
func (s *Schedule) UnmarshalJSON(data []byte) error {
	type plain Schedule
	err := json.Unmarshal(data, (*plain)(s))
	s.When = strings.TrimPrefix(s.When, format4ScheduleMark)
	return err
}

// UnmarshalJSON implements json.Unmarshaler.
func (u *WebUser) UnmarshalJSON(data []byte) error {
	type plain WebUser
	err := json.Unmarshal(data, (*plain)(u))
	hash, marked := strings.CutPrefix(u.Hash, format4TOTPMark)
	u.Hash = hash
	if marked && u.TOTP == nil {
		u.TOTP = &WebTOTP{}
	}
	return err
}
