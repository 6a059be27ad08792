package schedule

import (
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
)

func TestNamedDestinationNeedsEncryptedDatabase(t *testing.T) {
	s := &records.Schedule{Task: api.TaskDatabase, To: "dest:nas", Unencrypted: true}
	if err := checkDatabaseSpec(s); api.CodeOf(err) != api.Refused {
		t.Errorf("unencrypted: %v", err)
	}
	s.Unencrypted, s.Encrypt = false, true
	if err := checkDatabaseSpec(s); err != nil {
		t.Errorf("encrypted: %v", err)
	}
}
