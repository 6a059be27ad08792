package console

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/machine/firstboot"
)

// newServer returns a machine with eight network ports, two HBA ports and four portals. The answers of its lunard are
// given by route, and the changes that it receives go to the channel.
func newServer(t *testing.T, answers map[string]any) (*Machine, <-chan string) {
	m := testMachine(t)
	m.Show = func(context.Context, string) (map[string]string, error) {
		return map[string]string{"ActiveState": "active", "StatusText": "Serving"}, nil
	}
	links := []Link{{Name: "eno1", Device: true, Carrier: true, Addresses: []string{"2001:db8::1/64", "192.0.2.1/24"}}}
	for i := range 7 {
		links = append(links, Link{Name: fmt.Sprint("enp65s0f", i), Device: true, Carrier: i < 2})
	}
	m.Links = func() ([]Link, error) { return links, nil }
	m.SAN = func() api.SAN {
		return api.SAN{
			Initiator: "iqn.1993-08.org.debian:01:abc",
			FibreChannel: []api.FibreChannelPort{
				{WWPN: "21:00:00:24:ff:00:00:01", State: "Online"},
				{WWPN: "21:00:00:24:ff:00:00:02", State: "Linkdown"},
			},
			Connections: []api.SANConnection{{Portals: []api.SANPortal{
				{Address: "192.0.2.51:3260", State: api.SANConnected},
				{Address: "192.0.2.52:3260", State: api.SANConnected},
				{Address: "192.0.2.53:3260", State: api.SANConnecting},
				{Address: "192.0.2.54:3260", State: api.SANFailed, Reason: "not \x1b[2Jadmitted"},
			}}},
		}
	}
	socket, changes := filepath.Join(t.TempDir(), "s"), make(chan string, 8)
	l, err := net.Listen("unix", socket)
	must(t, err)
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet {
			changes <- r.URL.Path
		}
		_ = json.NewEncoder(w).Encode(answers[r.URL.Path])
	})}
	var wg sync.WaitGroup
	wg.Go(func() { _ = server.Serve(l) })
	m.Client = api.NewClient(socket)
	t.Cleanup(func() { m.Client.Close(); _ = server.Close(); wg.Wait() })
	return m, changes
}

func TestFirstScreenFits(t *testing.T) {
	const password = "7K3M-Q9XD-02FW"
	sum := strings.Repeat("AB", 32)
	m, _ := newServer(t, map[string]any{
		"/v1/web": api.Web{
			Address: "[::]:9443", TLS: true, Certificate: &api.WebCertificate{SHA256: sum},
		},
		"/v1/web/one-time-password": api.OneTimePassword{Password: password},
	})
	screen := func() string { return strings.Join(m.collect(t.Context()).text(80, 25-4), "\n") }
	text := screen()
	for _, want := range []string{
		"Console   https://192.0.2.1:9443", "https://[2001:db8::1]:9443", sum, password, "debian:01:abc",
		":01 Online", ":02 Linkdown", "connected: 192.0.2.51:3260, 192.0.2.52:3260", "connecting: 192.0.2.53",
		"failed: 192.0.2.54", "not  [2Jadmitted",
	} {
		if !strings.Contains(text, want) {
			t.Errorf("no %q in\n%s", want, text)
		}
	}
	_, err := m.First.Set(firstboot.Console, firstboot.ConsoleStatus)
	must(t, err)
	if strings.Contains(screen(), password) {
		t.Error("a screen without a menu shows the password")
	}
}

func TestMenuOpensTheWebConsole(t *testing.T) {
	m, changes := newServer(t, nil)
	p := newPty(t)
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- Run(ctx, m, p.side, p.side) }()
	p.expect("Keys: m menu", "m")
	p.expect("Which option?", "w")
	p.expect("Type yes", "yes\r")
	p.expect("within an hour", "m")
	p.expect("Which option?", "a")
	p.expect("Type yes", "yes\r")
	p.expect("Browser setup is on", "")
	cancel()
	must(t, <-ended)
	for _, want := range []string{"/v1/web", "/v1/web/one-time-password", "/v1/web/setup"} {
		if len(changes) == 0 || <-changes != want {
			t.Fatalf("the menu has not called %s", want)
		}
	}
}
