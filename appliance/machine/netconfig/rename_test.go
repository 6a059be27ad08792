package netconfig

import (
	"strings"
	"testing"
)

func TestSettingsFollowRenamedCards(t *testing.T) {
	for name, earlier := range map[string]*strings.Replacer{
		"renamed":  strings.NewReplacer("eth0", "eth5", "eth1", "eth6", "eth3", "eth7"),
		"swapped":  strings.NewReplacer("eth0", "eth1", "eth1", "eth0"),
		"replaced": strings.NewReplacer("02:00:00:00:00:00", "02:00:00:00:00:99"),
	} {
		m := newModel(t).establish(interfaces(t, allJSON+`,{"name":"lan","vlan":{"parent":"eth3","id":30}}`))
		m.boot(testBoot)
		want := m.network()
		m.disk[m.savedPath()] = earlier.Replace(m.disk[m.savedPath()])
		m.boot(testBoot)
		if got := m.network(); got != want {
			t.Errorf("%s: got\n%s\nwant\n%s", name, got, want)
		}
	}
}
