package alerts

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/mail"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/service/alerts/alerttest"
)

func messageOf(text string) api.AlertMessage {
	p := grouped([]api.Problem{{Key: "k", Health: api.HealthCritical, Text: text, Advice: "lunarctl status"}})
	p[0].Impact = "VMs stop"
	return addressed(api.AlertMessage{Alerts: []api.Alert{{Problem: p[0]}}}, "c", "n1")
}

func expectOutcome(t *testing.T, c api.SetAlertChannel, limit time.Duration, accepted bool, failure string) {
	t.Helper()
	destination, err := normalize(&c)
	if err != nil {
		t.Fatal(err)
	}
	got := sendWithin(t.Context(), limit, c, messageOf("größe <!channel>"))
	if got.Accepted != accepted || !strings.Contains(got.Failure, failure) || failure == "" && got.Failure != "" {
		t.Errorf("%+v; want %t, %q", got, accepted, failure)
	}
	if strings.Contains(destination+got.Failure, "s3cret") {
		t.Errorf("a secret is shown: %s, %s", destination, got.Failure)
	}
}

func TestMail(t *testing.T) {
	for _, o := range []alerttest.MailOptions{
		{TLS: api.MailPlain}, {TLS: api.MailStartTLS, Mechanism: "PLAIN"}, {TLS: api.MailTLS, Mechanism: "LOGIN"},
	} {
		server := alerttest.Mail(t, o)
		expectOutcome(t, server.Settings, time.Minute, true, "")
		for _, want := range []string{"CRITICAL: größe", "Impact: VMs stop", "Next: lunarctl status"} {
			if got := fmt.Sprint(server.Bodies()); !strings.Contains(got, want) {
				t.Errorf("%+v: %s", o, got)
			}
		}
	}
}

func TestMailRefused(t *testing.T) {
	server := alerttest.Mail(t, alerttest.MailOptions{TLS: api.MailStartTLS, Mechanism: "PLAIN"})
	plain := alerttest.Mail(t, alerttest.MailOptions{TLS: api.MailPlain})
	for failure, change := range map[string]func(*api.SetAlertChannel){
		"wrong password ***":      func(c *api.SetAlertChannel) { c.Password = "old s3cret" },
		"authenticate":            func(c *api.SetAlertChannel) { c.User, c.Password = "", "" },
		"--ca-file":               func(c *api.SetAlertChannel) { c.CA = "" },
		"TLS handshake":           func(c *api.SetAlertChannel) { c.TLS = api.MailTLS },
		"no such user":            func(c *api.SetAlertChannel) { c.To = []string{alerttest.BadAddress} },
		"does not offer STARTTLS": func(c *api.SetAlertChannel) { c.Server = plain.Settings.Server },
	} {
		c := server.Settings
		change(&c)
		expectOutcome(t, c, time.Minute, false, failure)
	}
	c := server.Settings
	c.To = []string{alerttest.BadAddress, "Operations <ops@example.org>"}
	expectOutcome(t, c, time.Minute, true, alerttest.BadAddress)
	if len(server.Bodies()) != 1 || len(plain.Bodies()) != 0 {
		t.Error(server.Bodies(), plain.Bodies())
	}
}

func TestServerHangs(t *testing.T) {
	const limit, failure = 300 * time.Millisecond, "did not respond within"
	hang := make(chan struct{})
	defer close(hang)
	c := alerttest.Mail(t, alerttest.MailOptions{TLS: api.MailStartTLS, Hang: hang}).Settings
	expectOutcome(t, c, limit, false, failure)
	c.Server = alerttest.Listen(t, "127.0.0.1").Addr().String()
	for _, c.TLS = range []string{api.MailStartTLS, api.MailTLS} {
		expectOutcome(t, c, limit, false, failure)
	}
	expectOutcome(t, api.SetAlertChannel{Type: api.AlertSlack, URL: "http://" + c.Server + alerttest.Path}, limit, false, failure)
}

func TestWebhooks(t *testing.T) {
	for kind, want := range map[string]string{
		api.AlertWebhook: "summary:[Lunar n1] CRITICAL: größe <!channel>",
		api.AlertSlack:   "text:CRITICAL: größe &lt;!channel&gt;",
		api.AlertTeams:   "text:CRITICAL: größe <!channel> type:TextRun",
	} {
		server := alerttest.Webhook(t, "127.0.0.1", nil)
		server.Settings.Type = kind
		expectOutcome(t, server.Settings, time.Minute, true, "")
		var got any
		if err := json.Unmarshal([]byte(strings.Join(server.Bodies(), "")), &got); err != nil || !strings.Contains(fmt.Sprint(got), want) {
			t.Errorf("%s: %v, %v", kind, got, err)
		}
	}
}

func TestWebhookRefused(t *testing.T) {
	refusing := alerttest.Webhook(t, "127.0.0.1", func(*http.Request) bool { return true })
	moved, untrusted := httptest.NewServer(http.RedirectHandler("/login", http.StatusFound)), httptest.NewTLSServer(nil)
	defer moved.Close()
	defer untrusted.Close()
	for failure, url := range map[string]string{
		"403 Forbidden": refusing.Settings.URL, "302 Found": moved.URL, "--ca-file": untrusted.URL + alerttest.Path,
	} {
		url = strings.Replace(url, "://", "://user:s3cret@", 1)
		expectOutcome(t, api.SetAlertChannel{Type: api.AlertWebhook, URL: url}, time.Minute, false, failure)
	}
}

func TestSettings(t *testing.T) {
	for change, want := range map[string]string{
		`{}`:                              "via mx:587 <nil> starttls",
		`{"server":"mx:465"}`:             "via mx:465 <nil> tls",
		`{"server":"::1","tls":"none"}`:   "via [::1]:25",
		`{"server":"smtp://u:s3cret@mx"}`: "HOST:PORT",
		`{"to":["a@b\r\nBcc: c@d"]}`:      "not a mail address",
		`{"to":[]}`:                       "recipients",
		`{"level":"notice"}`:              "level",
		`{"ca":"text"}`:                   "PEM",
		`{"user":"u","password":"s3cret","tls":"none"}`:                       "only with",
		`{"type":"slack","url":"hooks/s3cret","server":"","from":"","to":[]}`: "https://HOST",
	} {
		c := api.SetAlertChannel{Type: api.AlertMail, Server: "mx", From: "a@b", To: []string{"c@d"}}
		json.Unmarshal([]byte(change), &c)
		destination, err := normalize(&c)
		if got := fmt.Sprintln(destination, err, c.TLS); !strings.Contains(got, want) || strings.Contains(got, "s3cret") {
			t.Errorf("%s: %s", change, got)
		}
	}
}

// FuzzMail checks that no address and no text adds a header or makes a line too long for SMTP.
func FuzzMail(f *testing.F) {
	f.Add("mx:25", "Ops <a@b>", "x\r\nBcc: c@d\r\n\r\n.\r\n")
	f.Add("[::1]", "a@b", strings.Repeat("größe\xff", 500))
	f.Fuzz(func(t *testing.T, server, address, text string) {
		c := api.SetAlertChannel{Type: api.AlertMail, Server: server, From: address, To: []string{address, address}}
		if _, err := normalize(&c); err != nil {
			return
		}
		data := mailText(c, messageOf(text), time.Now())
		if m, err := mail.ReadMessage(bytes.NewReader(data)); err != nil || len(m.Header) != 9 {
			t.Fatalf("%v: %s", err, data)
		}
		for line := range bytes.Lines(data) {
			if len(line) > 1000 {
				t.Fatalf("%s", line)
			}
		}
	})
}
