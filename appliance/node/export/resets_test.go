package export

import (
	"fmt"
	"testing"

	"lunar/appliance/node/lease"
	"lunar/appliance/node/volumes"
	"lunar/iscsi/scsi"
)

// stalledBackend keeps the completion of a write.
type stalledBackend struct {
	sizeOnlyBackend
	done func(error)
}

func (b *stalledBackend) Write(_ int, _ []byte, _ int64, _ bool, done func(error)) { b.done = done }

// A reset is not acknowledged while an aborted write is with the disk, whichever records arrive.
func TestAcknowledgementWaitsForAbortedTasks(t *testing.T) {
	const naa, before, reset, later = "306c756e61723031", 5, 6, 7
	const format = `{"version":2,"after":%d,"marks":{"reset":{"server":1,"serial":1}}}`
	for name, revisions := range map[string][]int64{"in order": {reset, later}, "a record is missed": {later}} {
		t.Run(name, func(t *testing.T) {
			tbl := NewTable(TableDeps{Membership: &lease.Manager{}, Volumes: &volumes.Table{}})
			defer tbl.Close()
			disk, target := &stalledBackend{}, scsi.NewTarget("iqn.2026-01.io.lunar:t", scsi.TargetOptions{})
			lu, err := scsi.NewLogicalUnit(disk, scsi.UnitOptions{NAA: []byte("\x30lunar01"), Serial: "1"})
			if err == nil {
				err = target.Map(0, lu)
			}
			if err != nil {
				t.Fatal(err)
			}
			tbl.units[unitKey{}] = &Unit{lu: lu, naa: naa}
			s, nexus := tbl.reservations, target.NewNexus("host", 1)
			s.markApplied(naa, before)
			for range 2 { // the first gets a unit attention
				c := &scsi.Command{CDB: [16]byte{0x2A, 8: 1}, Nexus: nexus, Expected: 512, Data: make([]byte, 512)}
				c.Done = func(*scsi.Command) {}
				target.Decode(c)
				target.Execute(c)
			}
			for _, revision := range revisions {
				record := fmt.Appendf(nil, format, revision-1)
				if err := s.apply(t.Context(), naa, scsi.Saved{Record: record, Revision: revision}); err != nil {
					t.Fatal(err)
				}
			}
			if got, _ := s.settledRevision(naa, s.locksOf(naa)); got != before {
				t.Errorf("revision %d is acknowledged while the write runs", got)
			}
			disk.done(nil)
			if got, _ := s.settledRevision(naa, s.locksOf(naa)); got != later {
				t.Errorf("revision %d is acknowledged after the write", got)
			}
		})
	}
}
