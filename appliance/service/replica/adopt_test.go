package replica

import (
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/service/replica/points"
	"lunar/datapath/filesystem"
)

// FuzzCarriedRecord adopts whatever a disk may hold.
func FuzzCarriedRecord(f *testing.F) {
	f.Add([]byte(`{"name":"vms","role":"primary","everyNs":60000000000,"keep":"3","folder":"a",` +
		`"far":{"place":"V","everyNs":60000000000},"garbage":["x"]}`))
	f.Add([]byte(nil))
	f.Fuzz(func(t *testing.T, saved []byte) {
		r, err := recordOfOrphan("0123456789abcdef", &points.Orphan{Record: saved})
		if err != nil {
			return
		}
		if !r.Guest || !r.Adopted || r.Deleting || r.Role == string(api.ReplicaPrimary) || len(r.Garbage) > 0 ||
			filesystem.CheckPathOrRoot(r.Folder) != nil {
			t.Errorf("%q has become %+v", saved, r)
		}
	})
}
