package netconfig

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
)

// model is a machine in memory. Like the real networkd, its networkd never deletes or changes a bond or VLAN, keeps
// MTUs and bond members, and configures a link only if the link's file has changed.
type model struct {
	*Manager
	t        testing.TB
	disk     map[string]string
	versions map[string]int    // how often each file was written
	loaded   map[string]string // what each link and service last read
	kernel   linkSet
	now      time.Duration
	users    map[string][]string
	diskFull bool
	frozen   bool         // networkd accepts a reload and does nothing
	fault    func() error // runs before each effect, and may panic
}

var testBoot = BootSettings{Links: []BootLink{{InterfaceSettings: api.InterfaceSettings{DHCP: true}}}}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newModel(t testing.TB) *model {
	m := &model{t: t, disk: map[string]string{}, versions: map[string]int{}, fault: func() error { return nil }}
	m.Manager = &Manager{Directories{"/var", "/run", "/run/systemd"}, m, m, slog.New(slog.DiscardHandler)}
	m.boot(testBoot)
	return m
}

func (m *model) boot(settings BootSettings) (notes []string) {
	maps.DeleteFunc(m.disk, func(name, _ string) bool { return strings.HasPrefix(name, "/run/") })
	m.now = 0
	m.loaded = map[string]string{}
	m.kernel = linkSet{"lunar0": {NetworkLink: api.NetworkLink{Name: "lunar0", Kind: "dummy"}}}
	for i := range 4 {
		card := api.NetworkLink{
			Name: fmt.Sprint("eth", i), Kind: api.InterfaceEthernet, Carrier: true, MTU: standardMTU,
		}
		m.kernel[card.Name] = link{NetworkLink: card, physical: true, permanentMAC: fmt.Sprint("02:00:00:00:00:0", i)}
	}
	notes, err := m.Configure(settings, Reset{})
	must(m.t, err)
	for _, service := range []string{networkd, serviceOf(dnsFile), serviceOf(ntpFile)} {
		must(m.t, m.reload(m.t.Context(), service))
	}
	return notes
}

func (m *model) effect(do func()) error {
	err := m.fault()
	if err == nil {
		do()
	}
	return err
}

func (m *model) edit(name string, change func(*link)) {
	l := m.kernel[name]
	change(&l)
	m.kernel[name] = l
}

func (m *model) lock(string) (func(), error)                { return func() {}, nil }
func (m *model) uptime() time.Duration                      { return m.now }
func (m *model) links() (linkSet, error)                    { return maps.Clone(m.kernel), nil }
func (m *model) addressUsers() (map[string][]string, error) { return m.users, nil }
func (m *model) checkNetworkd(context.Context) error        { return nil }
func (m *model) remove(name string) error                   { return m.effect(func() { delete(m.disk, name) }) }

func (m *model) read(name string) ([]byte, error) {
	if text, ok := m.disk[name]; ok {
		return []byte(text), nil
	}
	return nil, fs.ErrNotExist
}

func (m *model) write(name string, text []byte) error {
	if m.diskFull && !strings.HasPrefix(name, "/run/") {
		return errors.New("no space left on device")
	}
	return m.effect(func() {
		m.disk[name] = string(text)
		m.versions[name]++
	})
}

func (m *model) glob(pattern string) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(m.disk)), func(name string) bool {
		matched, _ := path.Match(pattern, name)
		return !matched
	})
}

func (m *model) leaveBond(l link) error {
	return m.effect(func() { m.edit(l.Name, func(l *link) { l.MemberOf = "" }) })
}

func (m *model) setMTU(l link, mtu int) error {
	return m.effect(func() { m.edit(l.Name, func(l *link) { l.MTU = mtu }) })
}

func (m *model) deleteLink(_ context.Context, gone link) error {
	return m.effect(func() {
		for name, l := range m.kernel {
			if name == gone.Name || l.VLAN != nil && l.VLAN.Parent == gone.Name {
				delete(m.kernel, name)
				delete(m.loaded, name)
			} else if l.MemberOf == gone.Name {
				m.edit(name, func(l *link) { l.MemberOf = "" })
			}
		}
	})
}

func (m *model) values(file, key string) (values []string) {
	for line := range strings.SplitSeq(m.disk[file], "\n") {
		if value, ok := strings.CutPrefix(line, key+"="); ok {
			values = append(values, value)
		}
	}
	return values
}

func (m *model) value(file, key string) string { return strings.Join(m.values(file, key), " ") }

const overridePath = "/run/systemd/" + overridePrefix

func (m *model) reload(_ context.Context, service string) error {
	return m.effect(func() {
		for _, file := range []string{dnsFile, ntpFile} {
			if serviceOf(file) == service {
				m.loaded[file] = m.disk["/run/systemd/"+file]
			}
		}
		if service != networkd || m.frozen {
			return
		}
		for _, file := range m.glob(overridePath + "*.netdev") {
			if mode := strings.Replace(m.value(file, "Mode"), "802.3ad", api.BondLACP, 1); mode != "" {
				m.create(file, api.NetworkLink{Bond: &api.BondSettings{Mode: mode}, MAC: m.value(file, "MACAddress")})
			}
		}
		for range 2 { // the second pass configures new VLANs
			for _, l := range m.kernel.sorted() {
				m.edit(l.Name, m.configure)
			}
		}
	})
}

func (m *model) create(netdev string, l api.NetworkLink) {
	l.Name = m.value(netdev, "Name")
	l.Kind = m.value(netdev, "Kind")
	l.Carrier = true
	if _, exists := m.kernel[l.Name]; !exists {
		m.kernel[l.Name] = link{NetworkLink: l}
	}
}

func (m *model) configure(l *link) {
	file := overridePath + l.Name + ".network"
	if m.disk[file] == "" && l.physical {
		file = "/run/systemd/" + bootPrefix + "00.network"
	}
	version := fmt.Sprint(file, m.versions[file])
	if m.loaded[l.Name] == version {
		return
	}
	m.loaded[l.Name] = version
	l.Addresses = m.values(file, "Address")
	if bond := m.value(file, "Bond"); bond != "" {
		l.MemberOf = bond
	}
	if mtu, err := strconv.Atoi(m.value(file, "MTUBytes")); err == nil {
		l.MTU = mtu
	}
	for _, name := range m.values(file, "VLAN") {
		netdev := overridePath + name + ".netdev"
		id, _ := strconv.Atoi(m.value(netdev, "Id"))
		m.create(netdev, api.NetworkLink{VLAN: &api.VLANSettings{Parent: l.Name, ID: id}, MTU: l.MTU})
	}
}

// network describes what is in effect.
func (m *model) network() string {
	text := m.loaded[dnsFile] + m.loaded[ntpFile]
	for _, l := range m.kernel.sorted() {
		if l.MemberOf != "" {
			l.MTU = 0 // the bond decides
		}
		text += fmt.Sprintln(l.Name, l.Bond, l.VLAN, l.MemberOf, l.MTU, l.Addresses)
	}
	return text
}

func (m *model) status() api.NodeNetwork {
	n, err := m.show(true)
	must(m.t, err)
	return n
}

// wait lets the agent take three steps, each after the given time.
func (m *model) wait(step time.Duration) {
	for range 3 {
		m.now += step
		must(m.t, m.advance(m.t.Context()))
	}
}

func (m *model) try(settings api.NetworkSettings) (id string, err error) {
	n, err := m.change(m.t.Context(), Request{ChangeNodeNetwork: api.ChangeNodeNetwork{Settings: settings}})
	if err != nil || n.Pending == nil {
		return "", err
	}
	return n.Pending.ID, nil
}

// establish applies and confirms settings.
func (m *model) establish(settings api.NetworkSettings) *model {
	id, err := m.try(settings)
	must(m.t, err)
	if id != "" {
		m.wait(time.Second)
		must(m.t, m.confirm(id))
	}
	return m
}
