package bmc

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"lunar/appliance/api"
)

const (
	testUUID    = "00112233445566778899aabbccddee01"
	systemPath  = "/redfish/v1/Systems/1"
	accountPath = "/redfish/v1/AccountService/Accounts/2"
	rolePath    = "/role"
)

// testBMC is a Redfish service with one system. The account before the user's own is forbidden.
type testBMC struct {
	Device
	server *httptest.Server

	mu       sync.Mutex
	pages    map[string]string
	power    string
	reset    func() (status int) // runs under mu
	requests []string
}

func startBMC(t *testing.T, security *tls.Config) *testBMC {
	b := &testBMC{power: "On", pages: map[string]string{
		"/redfish/v1/Systems": `{"Members": [{"@odata.id": "` + systemPath + `"}]}`,
		systemPath: `{"UUID": "` + testUUID + `", "PowerState": "POWER", "Actions": {"#ComputerSystem.Reset":
			{"target": "/reset", "ResetType@Redfish.AllowableValues": ["On", "ForceOff"]}}}`,
		"/redfish/v1/AccountService": `{"Accounts": {"@odata.id": "/accounts"}}`,
		"/accounts":                  `{"Members": [{"@odata.id": "/other"}, {"@odata.id": "` + accountPath + `"}]}`,
		accountPath:                  `{"UserName": "lunar", "RoleId": "Operator"}`,
	}}
	b.reset = func() int { b.power = "Off"; return http.StatusNoContent }
	b.server = httptest.NewUnstartedServer(b)
	b.server.TLS = security
	b.server.Config.ErrorLog = log.New(io.Discard, "", 0)
	b.server.StartTLS()
	t.Cleanup(b.server.Close)
	b.Device = Device{
		Type: api.FenceRedfish, Address: netip.MustParseAddrPort(b.server.Listener.Addr().String()),
		User: "lunar", Password: "hunter2", UUID: testUUID,
		Insecure: true, Fingerprint: api.Fingerprint(b.server.Certificate()),
	}
	return b
}

func (b *testBMC) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	b.mu.Lock()
	defer b.mu.Unlock()
	body, _ := io.ReadAll(r.Body)
	b.requests = append(b.requests, r.Method+" "+r.URL.Path+string(body))
	switch _, password, _ := r.BasicAuth(); {
	case password != "hunter2":
		w.WriteHeader(http.StatusUnauthorized)
	case r.Method == http.MethodPost:
		w.WriteHeader(b.reset())
		fmt.Fprint(w, `{"error": {"@Message.ExtendedInfo": [{"MessageId": "Base.1.0.InsufficientPrivilege"}]}}`)
	case b.pages[r.URL.Path] == "":
		w.WriteHeader(http.StatusForbidden)
	default:
		fmt.Fprint(w, strings.Replace(b.pages[r.URL.Path], "POWER", b.power, 1))
	}
}

// sent returns the requests so far, one on a line.
func (b *testBMC) sent() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return strings.Join(b.requests, "\n")
}

func wantError(t *testing.T, err error, text string) {
	t.Helper()
	if got := fmt.Sprint(err); !strings.Contains(got, text) {
		t.Errorf("got %s, want %s", got, text)
	}
}

func TestRightToPowerOff(t *testing.T) {
	const (
		linked = `, "Links": {"Role": {"@odata.id": "` + rolePath + `"}}`
		hpe    = `, "Oem": {"Hpe": {"Privileges": {"VirtualPowerAndResetPriv": `
	)
	for _, c := range []struct {
		account, role string
		want          Right
	}{
		{`"RoleId": "Operator"`, "", RightGranted},
		{`"RoleId": "Administrator"` + linked, "", RightGranted},
		{`"RoleId": "ReadOnly"`, "", RightDenied},
		{`"RoleId": "Custom"`, "", RightUnknown},
		{`"RoleId": "Custom"` + linked, `{"AssignedPrivileges": ["Login", "ConfigureComponents"]}`, RightGranted},
		{`"RoleId": "Operator"` + linked, `{"AssignedPrivileges": ["Login"]}`, RightDenied},
		{`"RoleId": "Custom"` + linked, `{"AssignedPrivileges": ["Login"], "OemPrivileges": ["Power"]}`, RightUnknown},
		{`"RoleId": "ReadOnly"` + hpe + `true}}}`, "", RightGranted},
		{`"RoleId": "Operator"` + hpe + `false}}}`, "", RightDenied},
		{`"RoleId": "Administrator", "UserName": "somebody else"`, "", RightUnknown},
	} {
		b := startBMC(t, nil)
		b.pages[accountPath] = `{"UserName": "lunar", ` + c.account + "}"
		b.pages[rolePath] = c.role
		r, err := b.Inspect(t.Context())
		if r.Right != c.want || (err != nil) != (c.want == RightDenied) || r.UUID != testUUID {
			t.Errorf("%s %s: %+v, %v", c.account, c.role, r, err)
		}
		if strings.Contains(b.sent(), http.MethodPost) {
			t.Errorf("a test has sent an action:\n%s", b.sent())
		}
	}
}

func TestSystemMustOfferForceOff(t *testing.T) {
	b := startBMC(t, nil)
	b.pages[systemPath] = strings.Replace(b.pages[systemPath], "ForceOff", "GracefulShutdown", 1)
	_, err := b.Inspect(t.Context())
	wantError(t, err, "does not offer the reset type ForceOff")
}

func TestPasswordGoesOnlyToThePinnedCertificate(t *testing.T) {
	b := startBMC(t, nil)
	actual := b.Fingerprint
	b.Fingerprint = strings.Repeat("0", len(actual))
	_, err := b.Inspect(t.Context())
	wantError(t, err, "has changed, and now has the SHA-256 fingerprint "+actual)
	wantError(t, b.PowerOff(t.Context()), "fence-device set")
	b.Fingerprint, b.Insecure = "", false
	wantError(t, b.PowerOff(t.Context()), "is not trusted")
	if b.sent() != "" {
		t.Errorf("the BMC has received:\n%s", b.sent())
	}
	b.Insecure = true
	if r, err := b.Inspect(t.Context()); err != nil || r.TLS != (TLSInfo{Fingerprint: actual}) {
		t.Errorf("%+v, %v", r, err)
	}
}

func TestOnlyASilentBMCIsCalledSilent(t *testing.T) {
	only := func(suite uint16) *testBMC {
		return startBMC(t, &tls.Config{MaxVersion: tls.VersionTLS12, CipherSuites: []uint16{suite}})
	}
	b := only(tls.TLS_RSA_WITH_AES_256_GCM_SHA384)
	if r, err := b.Inspect(t.Context()); err != nil || !r.TLS.RSAKeyExchange {
		t.Errorf("%+v, %v", r, err)
	}
	b.Password = "wrong"
	wantError(t, b.PowerOff(t.Context()), "rejected the user or password")
	b = only(tls.TLS_RSA_WITH_RC4_128_SHA)
	wantError(t, b.PowerOff(t.Context()), "it accepts connections, but the TLS handshake fails")
	b.server.Close()
	wantError(t, b.PowerOff(t.Context()), "it does not answer")
}

func TestPowerOff(t *testing.T) {
	for name, c := range map[string]struct {
		status      int
		power, want string
	}{
		"at once":             {http.StatusNoContent, "Off", "<nil>"},
		"by another node":     {http.StatusConflict, "Off", "<nil>"},
		"refused":             {http.StatusForbidden, "On", "HTTP status 403 Base.1.0.InsufficientPrivilege"},
		"accepted, no effect": {http.StatusAccepted, "PoweringOff", "context canceled"},
	} {
		t.Run(name, func(t *testing.T) {
			b := startBMC(t, nil)
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			b.reset = func() int {
				if b.power = c.power; c.status == http.StatusAccepted {
					time.AfterFunc(powerPoll/2, cancel)
				}
				return c.status
			}
			wantError(t, b.PowerOff(ctx), c.want)
			if strings.Count(b.sent(), `POST /reset{"ResetType":"ForceOff"}`) != 1 {
				t.Error(b.sent())
			}
		})
	}
}

func TestAnotherMachineIsNeitherPoweredOffNorAProof(t *testing.T) {
	for _, power := range []string{"On", "Off"} {
		b := startBMC(t, nil)
		b.power = power
		b.UUID = "00112233445566778899aabbccddee02"
		wantError(t, b.PowerOff(t.Context()), "controls a different machine")
		if strings.Contains(b.sent(), http.MethodPost) {
			t.Error(b.sent())
		}
	}
}

func FuzzErrorMessage(f *testing.F) {
	f.Add([]byte(`{"error": {"code": "a", "@Message.ExtendedInfo": [{"Message": "b\nc"}]}}`))
	f.Fuzz(func(t *testing.T, body []byte) {
		if text := errorMessage(body); strings.ContainsAny(text, "\r\n") {
			t.Errorf("%q", text)
		}
	})
}
