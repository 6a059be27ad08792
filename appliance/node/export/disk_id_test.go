package export

import (
	"encoding/hex"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/datapath/coordinator"
	"lunar/iscsi/scsi"
)

func TestNAAAsHostsShowIt(t *testing.T) {
	const long, short = "6001405a1b2c3d4e5f60718293a4b5c6", "3cfc831f7c274e84"
	for text, want := range map[string]string{
		long: long, "naa." + long: long, "NAA." + strings.ToUpper(long): long, "wwn-0x" + long: long, "3" + long: long,
		"scsi-3" + long: long, short: short, "3" + short: short, "3c:fc:83:1f:7c:27:4e:84": short,
		long[:16]: "", long[1:]: "", "naa.": "", "1" + short[1:]: "", "eui." + short: "",
	} {
		id, err := wantedDiskID(api.Map{NAA: text})
		if (err != nil) != (want == "") || err == nil && id.NAA != want {
			t.Errorf("%q: %q, %v; want %q", text, id.NAA, err, want)
		}
	}
}

// FuzzDiskID checks that every accepted identity can be stored, read back and served.
func FuzzDiskID(f *testing.F) {
	f.Add("naa.6001405a1b2c3d4e5f60718293a4b5c6", "a b")
	f.Add("new", "")
	f.Add("", "\n")
	f.Fuzz(func(t *testing.T, naa, serial string) {
		parseDiskID(coordinator.DiskPrefix(1)+naa, 1)
		id, err := wantedDiskID(api.Map{NAA: naa, Serial: serial})
		if err != nil {
			return
		}
		id = id.Or(records.NewDiskID())
		binary, err := hex.DecodeString(id.NAA)
		must(t, err)
		must(t, (&scsi.UnitOptions{NAA: binary, Serial: id.Serial}).Validate())
		if back, _ := parseDiskID(coordinator.DiskPrefix(1)+"0 "+id.NAA+" "+id.Serial, 1); back != id {
			t.Errorf("%q is read as %q", id, back)
		}
	})
}
