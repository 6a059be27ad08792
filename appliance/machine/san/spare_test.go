package san

import (
	"os"
	"path/filepath"
	"testing"

	"lunar/appliance/api"
)

func TestPassivePathIsNoSpare(t *testing.T) {
	m := newMachine(t.TempDir())
	write := func(name, text string) {
		path := m.path("/sys/class/" + name)
		must(t, os.MkdirAll(filepath.Dir(path), 0o700))
		must(t, os.WriteFile(path, []byte(text+"\n"), 0o600))
	}
	marks := map[string]nvmeMark{}
	for _, n := range []string{"1", "2"} {
		disk := "nvme1c" + n + "n1"
		for name, text := range map[string]string{
			"transport": "tcp", "state": "live", "subsysnqn": "nqn.a",
			"address":      "traddr=192.0.2." + n + ",trsvcid=4420",
			disk + "/wwid": "eui.1", disk + "/device/state": "live",
		} {
			write("nvme/nvme"+n+"/"+name, text)
		}
		portal := "192.0.2." + n + ":4420"
		marks[portal+" nqn.a"] = nvmeMark{Owner: "a", Portal: portal}
	}
	must(t, m.writeJSON(marksFile, marks))
	c := Connection{
		Name: "a", ConnectSAN: api.ConnectSAN{Protocol: api.SANNVMeTCP, Portals: []string{"192.0.2.2:4420"}},
	}
	dropped := filter(m.sessions(), func(s session) bool { return !c.includes(s) })
	for state, refused := range map[string]bool{"": false, "non-optimized": false, "inaccessible": true} {
		write("block/nvme1c2n1/ana_state", state)
		err := m.checkSpare(t.Context(), c, dropped, map[string]string{"eui.1": "Volume1"})
		if (err != nil) != refused {
			t.Errorf("ANA state %q: %v", state, err)
		}
	}
}
