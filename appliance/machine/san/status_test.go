package san

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"lunar/appliance/api"
)

// A folder stands in for sysfs, since the lab has no Fibre Channel adapter.
func TestFibreChannel(t *testing.T) {
	m := newMachine(t.TempDir())
	const remote = "fc_remote_ports/rport-3:0-1/"
	const disk = remote + "device/target3:0:0/3:0:0:1/block/sdc/"
	for name, text := range map[string]string{
		"fc_host/host3/port_name": "0x10000000c9000001", "fc_host/host3/port_state": "Online",
		remote + "port_name": "0x5000000000000002", remote + "port_state": "Blocked",
		disk + "size": "2", disk + "device/state": "running", disk + "device/wwid": "naa.1",
		"scsi_host/host3/scan": "", "scsi_host/host4/scan": "", "iscsi_host/host4/netdev": "",
	} {
		path := m.path("/sys/class/" + name)
		must(t, os.MkdirAll(filepath.Dir(path), 0o700))
		must(t, os.WriteFile(path, []byte(text+"\n"), 0o600))
	}
	const own = "10:00:00:00:c9:00:00:01"
	want := api.SANPath{
		Protocol: "fc", Portal: own, Target: "50:00:00:00:00:00:00:02", Disk: "sdc",
		WWID: "naa.1", Size: 1024, State: "failed",
	}
	if got := m.status(t.Context()); got.FibreChannel[0].WWPN != own || !slices.Equal(got.Paths, []api.SANPath{want}) {
		t.Errorf("%+v", got)
	}
	must(t, m.scanBuses(t.Context()))
	for host, want := range map[string]string{"host3": "- - -", "host4": ""} {
		if got := attribute(m.path("/sys/class/scsi_host/" + host + "/scan")); got != want {
			t.Errorf("%s was scanned with %q", host, got)
		}
	}
}
