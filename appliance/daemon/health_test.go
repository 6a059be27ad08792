package daemon

import (
	"crypto/rand"
	"crypto/x509"
	"fmt"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/cluster/pki"
	"lunar/appliance/config"
	"lunar/internal/eventually"
	"lunar/iscsi/pdu"
)

// problemWithKey returns a problem of the node's status, or the zero value.
func (b *testNode) problemWithKey(key string) api.Problem {
	b.t.Helper()
	s, err := b.client.Status(b.t.Context())
	must(b.t, err)
	if i := slices.IndexFunc(s.Problems, func(p api.Problem) bool { return p.Key == key }); i >= 0 {
		return s.Problems[i]
	}
	return api.Problem{}
}

// awaitKind waits until the problem with that key has a kind. The kind "" means that there is no such problem.
func (b *testNode) awaitKind(key, kind string) (p api.Problem) {
	b.t.Helper()
	eventually.True(b.t, fmt.Sprintf("%s has the kind %q on %s", key, kind, b.config.Node.Name), func() bool {
		p = b.problemWithKey(key)
		return p.Kind == kind
	})
	return p
}

func (b *testNode) awaitMetrics(lines ...string) {
	b.t.Helper()
	eventually.True(b.t, fmt.Sprint("the metrics have ", lines), func() bool {
		text := string(b.metricsText())
		return !slices.ContainsFunc(lines, func(line string) bool { return !strings.Contains(text, line) })
	})
}

// writeCertificate writes path and path.key, and returns the certificate in PEM.
func writeCertificate(t *testing.T, path string, end time.Time) string {
	t.Helper()
	key := pki.NewKey()
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotBefore: end.AddDate(-1, 0, 0), NotAfter: end}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	must(t, err)
	keyText, err := pki.KeyPEM(key)
	must(t, err)
	text := pki.CertPEM(&x509.Certificate{Raw: der})
	must(t, os.WriteFile(path, text, 0o600))
	must(t, os.WriteFile(path+".key", keyText, 0o600))
	return string(text)
}

// serveAPI configures the remote API with the files of writeCertificate.
func (b *testNode) serveAPI(address, certificate string) {
	b.config.API.Address = address
	b.config.API.CertFile, b.config.API.KeyFile = certificate, certificate+".key"
}

func TestExpiryAndListeners(t *testing.T) {
	b := newTestNode(t)
	ctx, file := t.Context(), filepath.Join(t.TempDir(), "cert")
	soon := time.Now().AddDate(0, 0, 29)
	ca := writeCertificate(t, file, soon)
	var blockers []net.Listener
	for range 2 {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		must(t, err)
		t.Cleanup(func() { _ = l.Close() })
		blockers = append(blockers, l)
	}
	b.serveAPI(blockers[0].Addr().String(), file)
	b.config.Web.Address = blockers[1].Addr().String()
	b.config.Alerts.Delay = config.Duration(time.Second)
	c := b.start()
	b.awaitKind("node/n1/listener/api", "listener-down")
	b.awaitKind("node/n1/listener/web", "listener-down")
	for _, l := range blockers {
		must(t, l.Close())
	}

	for name, seconds := range map[string]int64{"gone": 1, "hour": 3600, "year": 365 * 86400, "lasting": 0} {
		_, err := c.CreateAPIToken(ctx, api.CreateAPIToken{Name: name, Role: api.TokenViewer, Seconds: seconds})
		must(t, err)
	}
	channel := api.SetAlertChannel{Type: api.AlertWebhook, URL: "https://" + freePort(t), CA: ca}
	_, err := c.SetAlertChannel(ctx, "ops", channel)
	must(t, err)
	const key = "node/n1/certificate/api.cert_file"
	for key, kind := range map[string]string{
		key: "certificate-expiring", "authority/channel:ops": "authority-expiring",
		"token/gone": "token-lapsed", "token/hour": "token-short-lived", "token/year": "", "token/lasting": "",
	} {
		b.awaitKind(key, kind)
	}
	b.awaitMetrics("lunar_health 1", `lunar_token_expiry_timestamp_seconds{token="year"}`,
		fmt.Sprintf(`lunar_certificate_expiry_timestamp_seconds{certificate="api.cert_file"} %g`, float64(soon.Unix())),
		`lunar_problem{key="`+key+`",kind="certificate-expiring",severity="warning",subject="n1"} 1`)

	writeCertificate(t, file, time.Now())
	b.awaitKind(key, "certificate-expired")
	v, err := c.ValidateCluster(ctx)
	must(t, err)
	outcomes := map[string]api.Outcome{"api.cert_file": api.Failure, "token gone": api.Pass, "token hour": api.Pass}
	for text, outcome := range outcomes {
		if !slices.ContainsFunc(v.Checks, func(c api.Check) bool {
			return c.Name == "expiry" && c.Outcome == outcome && strings.Contains(c.Found, text)
		}) {
			t.Errorf("no %s for %s: %+v", outcome, text, v.Checks)
		}
	}
	must(t, os.WriteFile(file, []byte(ca), 0o600)) // the key is that of the other certificate
	b.awaitKind(key, "certificate-unusable")

	writeCertificate(t, file, time.Now().AddDate(0, 0, 31))
	must(t, c.RevokeAPIToken(ctx, "gone"))
	for _, key := range []string{key, "token/gone", "node/n1/listener/api", "node/n1/listener/web"} {
		b.awaitKind(key, "")
	}
}

// A node starts with fewer paths than it had. The suite san takes paths from real multipath devices.
func TestStartWithFewerSANPaths(t *testing.T) {
	b := newTestNode(t)
	b.start()
	b.exportImage(b.disk())
	const key = "node/n1/san-paths"
	b.awaitMetrics(`lunar_volume_paths{volume="Volume1"} 1`)
	b.awaitKind(key, "")
	v := b.daemon.parts.volumes.All()[0]
	stored := fmt.Appendf(nil, `{%q: 2}`, v.ID+" "+v.Record().WWID)
	b.stop()
	must(t, os.WriteFile(filepath.Join(b.config.StateDir, "san-paths.json"), stored, 0o600))
	b.start()
	if p := b.awaitKind(key, "san-paths"); !strings.Contains(p.Text, "Volume1 (1 of 2 working)") {
		t.Errorf("%+v", p)
	}
	b.awaitMetrics(`lunar_volume_paths{volume="Volume1"} 2`, `lunar_volume_paths_working{volume="Volume1"} 1`)
	must(t, b.client.ForgetSANPaths(t.Context(), "n1"))
	b.restart()
	b.awaitMetrics(`lunar_volume_paths{volume="Volume1"} 1`)
	b.awaitKind(key, "")
}

// logout sends a Logout Request and reads the response.
func (i *initiator) logout() {
	var h pdu.Header
	h.Reset(pdu.OpLogoutRequest, pdu.FlagFinal)
	h.SetImmediate()
	h.SetCmdSN(i.cmdSN)
	i.send(&h, nil)
	i.receive()
}

// loginToAll opens a session on each node, and then uses all sessions.
func (c *testCluster) loginToAll(t *testing.T, name string) (sessions []*initiator) {
	t.Helper()
	for _, b := range c.all {
		eventually.True(t, "the target is offered", func() bool { return len(b.daemon.front.Targets()) == 1 })
		sessions = append(sessions, login(t, b.portal(), name, iqn))
	}
	for _, s := range sessions {
		s.command(make([]byte, 16), nil, 0) // TEST UNIT READY
	}
	return sessions
}

func TestHostPathsInCluster(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	hostPathGrace = 500 * time.Millisecond
	c := newTestCluster(t, 3)
	defer c.stop()
	ctx, n1, n3 := t.Context(), c.all[0], c.all[2]
	_, err := n1.client.CreateTargetFor(ctx, iqn, api.AllInitiators)
	must(t, err)
	const cut, orderly, off = "iqn.2026-01.test:cut", "iqn.2026-01.test:orderly", "iqn.2026-01.test:off"
	keyOf := func(host string) string { return "host/" + host + "/paths" }
	stays := c.loginToAll(t, orderly)
	stays[1].logout()
	for _, s := range c.loginToAll(t, off) {
		must(t, s.conn.Close())
	}
	sessions := c.loginToAll(t, cut)
	must(t, sessions[1].conn.Close())
	for _, b := range c.all {
		p := b.awaitKind(keyOf(cut), "host-paths")
		if !strings.Contains(p.Text, "1 of its 3 paths") || !strings.Contains(p.Text, "node n2") {
			t.Errorf("%+v", p)
		}
	}
	for _, host := range []string{orderly, off} {
		if p := n1.problemWithKey(keyOf(host)); p.Kind != "" {
			t.Errorf("%+v", p)
		}
	}
	all, err := n3.client.Hosts(ctx)
	must(t, err)
	if h := all.Hosts; len(h) != 2 || !slices.Equal(h[0].Nodes, []string{"n1", "n3"}) || len(h[0].LostPaths()) != 1 {
		t.Errorf("%+v", all)
	}

	_, err = n1.client.DrainNode(ctx, "n2")
	must(t, err)
	n1.awaitKind(keyOf(cut), "")
	must(t, n1.client.ResumeNode(ctx, "n2"))
	n1.awaitKind(keyOf(cut), "host-paths")
	must(t, n1.client.ForgetHostPaths(ctx, cut))
	if p := n3.problemWithKey(keyOf(cut)); p.Kind != "" {
		t.Errorf("after forgetting: %+v", p)
	}
	apitest.WantRefusal(t, n1.client.ForgetHostPaths(ctx, cut), api.NotFound, "no lost path")
	must(t, n1.client.ForgetSANPaths(ctx, "n2"))
	apitest.WantRefusal(t, n1.client.ForgetSANPaths(ctx, "n9"), api.NotFound, "n9")

	// n3 restarts, with an expired certificate. Its hosts log out on request, and do not return by themselves.
	eventually.True(t, "all nodes vote", func() bool {
		nodes, err := n1.client.Nodes(ctx)
		return err == nil && !slices.ContainsFunc(nodes, func(n api.Node) bool { return n.Vote != "voter" })
	})
	var answering sync.WaitGroup
	for _, s := range []*initiator{stays[2], sessions[2]} {
		answering.Go(func() {
			for h, _ := s.receive(); h.Opcode() != pdu.OpAsync; {
				h, _ = s.receive()
			}
			s.logout()
		})
	}
	n3.config.ISCSI.Portals = []string{n3.portal()}
	n3.stop()
	answering.Wait()
	if p := n1.problemWithKey(keyOf(cut)); p.Kind != "" {
		t.Errorf("while n3 is down: %+v", p)
	}
	file := filepath.Join(t.TempDir(), "cert")
	writeCertificate(t, file, time.Now())
	n3.serveAPI("127.0.0.1:0", file)
	must(t, sessions[0].conn.Close()) // the host crashes, and returns with a single path
	login(t, n1.portal(), cut, iqn)
	n3.start()
	if p := n1.awaitKind(keyOf(cut), "host-paths"); !strings.Contains(p.Text, "node n3") {
		t.Errorf("%+v", p)
	}
	login(t, n3.portal(), cut, iqn)
	n1.awaitKind(keyOf(cut), "")

	const key = "node/n3/certificate/api.cert_file"
	if own, seen := n3.awaitKind(key, "certificate-expired"), n1.awaitKind(key, "certificate-expired"); own != seen {
		t.Errorf("n3 shows %+v, and n1 %+v", own, seen)
	}
}
