package records

import (
	"encoding/json"
	"slices"
	"strings"
)

// laterTaskMark precedes the stored times of a schedule whose task or format release 5f3984c lacks. It
// would take such a schedule over, fail its runs and drop its settings, but it leaves alone one whose
// times it cannot read.
const laterTaskMark = "needs a later release: "

// firstTasks are the tasks of release 5f3984c.
var firstTasks = []string{"snapshot", "backup", "check", "repair", "trim"}

// plainSchedule is a Schedule without its methods.
type plainSchedule Schedule

// MarshalJSON implements json.Marshaler.
func (s Schedule) MarshalJSON() ([]byte, error) {
	if !slices.Contains(firstTasks, s.Task) || s.Compress || s.Encrypt {
		s.When = laterTaskMark + s.When
	}
	return json.Marshal(plainSchedule(s))
}

// UnmarshalJSON implements json.Unmarshaler.
func (s *Schedule) UnmarshalJSON(data []byte) error {
	err := json.Unmarshal(data, (*plainSchedule)(s))
	s.When = strings.TrimPrefix(s.When, laterTaskMark)
	return err
}
