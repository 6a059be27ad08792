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

func TestDatabaseInClearTextNeedsConsent(t *testing.T) {
	for to, want := range map[string]bool{"/mnt/backup": true, "rclone:far:": true, "restic:/mnt/r": false} {
		s := records.Schedule{Task: api.TaskDatabase, To: to}
		if err := checkKeysProtected(&s); (err != nil) != want {
			t.Errorf("%s: %v", to, err)
		}
	}
	if err := checkDatabaseSpec(&records.Schedule{Task: api.TaskDatabase, To: "/mnt/backup"}); err != nil {
		t.Errorf("a stored schedule no longer runs: %v", err)
	}
}
