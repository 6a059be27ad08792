package records

import (
	"encoding/json"
	"strings"
)

// Until 0.10: a running 0.8 node writes this prefix again after package migrations has removed it, so each read removes
// it too. Delete this file then.
const format4ScheduleMark = "needs a later release: "

// UnmarshalJSON implements json.Unmarshaler.
func (s *Schedule) UnmarshalJSON(data []byte) error {
	type plain Schedule
	err := json.Unmarshal(data, (*plain)(s))
	s.When = strings.TrimPrefix(s.When, format4ScheduleMark)
	return err
}
