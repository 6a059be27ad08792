package volumes

import (
	"testing"
	"time"

	"lunar/appliance/cluster/records"
)

// A stuck lock fails the watchdog's liveness check.
func TestResponsive(t *testing.T) {
	tbl := new(Table)
	if !tbl.Responsive(t.Context(), time.Second) {
		t.Error("nobody has the lock")
	}
	tbl.mu.Lock()
	defer tbl.mu.Unlock()
	if tbl.Responsive(t.Context(), 30*time.Millisecond) {
		t.Error("the lock is held")
	}
}

// A reconciler reads a record, an administrator changes a setting, and only then the reconciler stores what it has read.
func TestOlderRecordDoesNotReplaceANewerOne(t *testing.T) {
	tbl := NewTable()
	v, other := tbl.Add(records.Volume{ID: "a"}), tbl.Add(records.Volume{ID: "b"})
	readAt := tbl.RecordVersion()
	v.SetRecord(records.Volume{ID: "a", Name: "newer"})
	if v.SetRecordReadAt(records.Volume{ID: "a", Name: "older"}, readAt) || v.Record().Name != "newer" {
		t.Errorf("the record is %q", v.Record().Name)
	}
	if !other.SetRecordReadAt(records.Volume{ID: "b"}, readAt) {
		t.Error("the change of one volume has refused the record of another")
	}
	if !v.SetRecordReadAt(records.Volume{ID: "a", Name: "newest"}, tbl.RecordVersion()) || v.Record().Name != "newest" {
		t.Errorf("after a new read the record is %q", v.Record().Name)
	}
}
