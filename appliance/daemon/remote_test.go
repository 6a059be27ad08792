package daemon

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/cluster/records"
	"lunar/internal/eventually"
)

// remoteCaller calls a node with one token, through api.Client or with plain HTTP.
type remoteCaller struct {
	*api.Client
	t     *testing.T
	token api.CreatedAPIToken
	tls   *tls.Config
	http  *http.Client
}

func (b *testNode) newCaller(r api.CreateAPIToken) *remoteCaller {
	b.t.Helper()
	token, err := b.client.CreateAPIToken(b.t.Context(), r)
	must(b.t, err)
	c := &remoteCaller{t: b.t, token: token, tls: &tls.Config{RootCAs: x509.NewCertPool()}}
	c.tls.RootCAs.AppendCertsFromPEM([]byte(token.Certificate))
	c.http = &http.Client{Transport: &http.Transport{TLSClientConfig: c.tls}, Timeout: 2 * minWait}
	c.Client, err = api.NewRemoteClient(api.Remote{Servers: []string{token.Server}, Token: token.Secret, Fingerprint: token.Fingerprint})
	must(b.t, err)
	b.t.Cleanup(func() { c.Close(); c.http.CloseIdleConnections() })
	return c
}

// open sends "METHOD /path". header alternates names and values.
func (c *remoteCaller) open(call, body string, header ...string) *http.Response {
	c.t.Helper()
	method, path, _ := strings.Cut(call, " ")
	r, err := http.NewRequest(method, c.token.Server+path, strings.NewReader(body))
	must(c.t, err)
	r.Header.Set("Authorization", "Bearer "+c.token.Secret)
	for i := 0; i < len(header); i += 2 {
		r.Header.Set(header[i], header[i+1])
	}
	resp, err := c.http.Do(r)
	must(c.t, err)
	return resp
}

// want checks that a response's status and body, with a space between, match a pattern.
func (c *remoteCaller) want(pattern, call, body string, header ...string) string {
	c.t.Helper()
	resp := c.open(call, body, header...)
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if got := fmt.Sprintf("%d %s", resp.StatusCode, text); err != nil || !regexp.MustCompile("(?s)^"+pattern).MatchString(got) {
		c.t.Errorf("%s: %s %.100s: %.500s, %v; want %s", c.token.Name, call, body, got, err, pattern)
	}
	return string(text)
}

// announce sends only the head of a request with a body of 10 GB, and returns the status.
func (c *remoteCaller) announce(call string) int {
	conn, err := tls.Dial("tcp", strings.TrimPrefix(c.token.Server, "https://"), c.tls)
	must(c.t, err)
	defer conn.Close()
	fmt.Fprintf(conn, "%s HTTP/1.1\r\nHost: n1\r\nAuthorization: Bearer %s\r\nContent-Length: 10000000000\r\n\r\n", call, c.token.Secret)
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	must(c.t, err)
	return resp.StatusCode
}

func newRemoteNode(t *testing.T) *testNode {
	b := newTestNode(t)
	b.config.API.Address = "127.0.0.1:0"
	return b
}

func TestRemoteBadInput(t *testing.T) {
	b, ctx := newRemoteNode(t), t.Context()
	b.start()
	brief := b.newCaller(api.CreateAPIToken{Name: "brief", Role: api.TokenAdmin, Seconds: 1})
	c := b.newCaller(api.CreateAPIToken{Name: "ops", Role: api.TokenAdmin})
	c.want("401 .*no token", "GET /v1/version", "", "Authorization", "")
	c.want("401 .*truncated", "GET /v1/version", "", "Authorization", "Bearer "+c.token.Secret[:30])
	c.want("401 .*does not belong to this", "GET /v1/version", "",
		"Authorization", "Bearer "+strings.ToLower(c.token.Secret))
	const target = `{"name":"` + iqn + `"}`
	for _, media := range []string{"text/plain", "application/x-www-form-urlencoded", "application/jsonx", ";"} {
		c.want("415 .*application/json", "POST /v1/targets", target, "Content-Type", media)
	}
	c.want("415", "POST /v1/targets", target, "Content-Encoding", "gzip")
	c.want("415 .*octet-stream", "PUT /v1/uploads/V/a?size=1", "x", "Content-Type", "multipart/form-data; boundary=x")
	c.want("200", "POST /v1/targets", target, "Content-Type", "Application/JSON; charset=utf-8")
	c.want("400 .*no body", "DELETE /v1/targets/"+iqn, `{"force":true}`)
	for _, call := range []string{"GET /v1/version", "POST /v1/images", "DELETE /v1/targets/" + iqn} {
		if status := c.announce(call); status != http.StatusRequestEntityTooLarge {
			t.Errorf("%s with 10 GB: %d", call, status)
		}
	}

	stream := c.open("GET /v1/log?follow=true", "")
	defer stream.Body.Close()
	must(t, b.client.RevokeAPIToken(ctx, "ops"))
	c.want("401 .*revoked", "GET /v1/version", "")
	brief.want("401 .*expired", "GET /v1/version", "")
	if _, err := io.Copy(io.Discard, stream.Body); err == nil || os.IsTimeout(err) {
		t.Errorf("the stream of a revoked token ended with %v", err)
	}
}

func TestRemoteRateLimit(t *testing.T) {
	b := newRemoteNode(t)
	b.config.API.RateLimit = 1
	b.start()
	c := b.newCaller(api.CreateAPIToken{Name: "busy", Role: api.TokenViewer})
	for _, status := range []int{http.StatusTooManyRequests, http.StatusOK} {
		eventually.True(t, http.StatusText(status), func() bool {
			resp := c.open("GET /v1/version", "")
			defer resp.Body.Close()
			return resp.StatusCode == status && (status == http.StatusOK) == (resp.Header.Get("Retry-After") == "")
		})
		b.newCaller(api.CreateAPIToken{Name: fmt.Sprint("other", status), Role: api.TokenViewer}).want("200", "GET /v1/version", "")
	}
}

func (b *testNode) auditText() string {
	var text strings.Builder
	must(b.t, b.client.AuditLog(b.t.Context(), false, func(e api.AuditEntry) error {
		fmt.Fprintf(&text, "%s|%s|%s|%s|%s|%s\n", e.By, e.Via, strings.TrimRight(e.From, "0123456789"), e.Call, e.Detail, e.Result)
		return nil
	}))
	return text.String()
}

// The console shares the port. The log is read after a restart, which also renews the certificate.
func TestAudit(t *testing.T) {
	b, ctx := newRemoteNode(t), t.Context()
	b.config.Web.Address = b.config.API.Address
	b.start()
	const password = "correct horse battery"
	c := b.newCaller(api.CreateAPIToken{Name: "ops", Role: api.TokenOperator})
	c.want("200", "POST /v1/targets", `{"name":"decoy","NAME":"`+iqn+`"}`)
	c.want("403", "GET /v1/tokens", "")
	c.want("404", "DELETE /v1/targets/a%0Ab?force=true", "")
	c.want("401", "GET /v1/nodes", "", "Authorization", "Bearer "+c.token.Secret[:40])
	must(t, b.client.SetCHAP(ctx, iqn, api.SetCHAP{User: "u", Secret: password}))
	apitest.WantRefusal(t, b.client.RevokeAPIToken(ctx, c.token.Secret), api.NotFound)
	c.want("401", "GET /api/v1/volumes", "") // a token is no session
	c.http.Jar, _ = cookiejar.New(nil)
	for _, user := range [][3]string{{"bob", api.WebReadOnly, "403"}, {"ada", api.WebAdmin, "204"}} {
		_, err := b.client.AddWebUser(ctx, api.AddWebUser{Name: user[0], Role: user[1], Password: password})
		must(t, err)
		session := c.want("200", "POST /session", `{"user":"`+user[0]+`","password":"`+password+`"}`)
		csrf := regexp.MustCompile(`"csrf":"(.*?)"`).FindStringSubmatch(session)[1]
		c.want(user[2], "DELETE /api/v1/targets/"+iqn, "", "Lunar-CSRF", csrf)
	}
	c.want("401", "POST /session", `{"user":"ada","password":"wrong"}`)
	c.want("401", "GET /v1/volumes", "", "Authorization", "") // a session is no token

	b.stop()
	must(t, os.Remove(filepath.Join(b.config.StateDir, "api.pem")))
	journal := b.log.String()
	b.start()
	if now := b.newCaller(api.CreateAPIToken{Name: "next", Role: api.TokenViewer}); now.token.Fingerprint != c.token.Fingerprint {
		t.Error("the fingerprint has changed with the certificate")
	}
	log := b.auditText()
	for _, want := range []string{
		"|socket||POST /v1/tokens|name=ops role=operator|ok",
		"|socket||PUT /v1/targets/" + iqn + "/chap||ok",
		"token ops|api|127.0.0.1:|POST /v1/targets|name=" + iqn + "|ok",
		"token ops|api|127.0.0.1:|GET /v1/tokens||forbidden",
		"|DELETE /v1/targets/a\uFFFDb|force=true|not-found",
		"\n|api|127.0.0.1:|GET /v1/nodes|the token is truncated",
		"ada in the web console|console|127.0.0.1:|POST /session||ok",
		"ada in the web console|console|127.0.0.1:|POST /session||unauthorized",
		"bob in the web console|console|127.0.0.1:|DELETE /v1/targets/" + iqn + "||forbidden",
		"ada in the web console|console|127.0.0.1:|DELETE /v1/targets/" + iqn + "||ok",
	} {
		if strings.Count(log, want) != 1 {
			t.Errorf("not once in the audit log: %s\n%s", want, log)
		}
	}
	var saved bytes.Buffer
	_, err := b.client.SaveCluster(ctx, &saved)
	must(t, err)
	for _, secret := range []string{password, c.token.Secret[:30]} {
		if strings.Contains(log+journal+saved.String(), secret) {
			t.Errorf("%q is in a log or in the database", secret)
		}
	}
}

// A flood of calls displaces only its own kind, and a stop writes what is queued.
func TestAuditIsBounded(t *testing.T) {
	b, ctx := newTestNode(t), t.Context()
	_, err := b.start().CreateTarget(ctx, iqn)
	must(t, err)
	b.daemon.stopTasks() // only the stop empties the queues now
	const calls, queued = 600, 20
	wide := strings.Repeat("<", 400) // 2,400 bytes in JSON
	for i := range calls {
		b.daemon.events.Audit(api.AuditEntry{By: fmt.Sprint("caller ", i), Via: api.ViaAPI, Call: wide, Detail: wide, Result: api.AuditOK})
	}
	for range queued {
		b.daemon.events.RecordAsync(ctx, records.Event{Kind: "test.queued"})
	}
	eventually.True(t, "the audit log is written", func() bool { return b.daemon.events.Flush(ctx) == nil })
	b.daemon.events.RecordAsync(ctx, records.Event{Kind: "test.queued"})
	b.restart()
	log, kinds := b.auditText(), map[string]int{}
	if strings.Contains(log, "caller 0|") || !strings.Contains(log, fmt.Sprint("caller ", calls-1)) || !strings.Contains(log, iqn) {
		t.Errorf("the audit log kept the wrong %d entries", strings.Count(log, "\n"))
	}
	must(t, b.client.Log(ctx, "", false, func(e api.Event) error { kinds[e.Kind]++; return nil }))
	if kinds["target.create"] != 1 || kinds["test.queued"] != queued+1 {
		t.Errorf("events: %v", kinds)
	}
	b.stop()
	b.log.Reset()
}

// stalledDownload checks that a client that never reads holds up neither others nor a stop.
func stalledDownload(b *testNode, c *remoteCaller, image string) {
	resp := c.open("GET /v1/downloads/"+image, "")
	defer resp.Body.Close()
	c.want("200 .*image.export", "GET /v1/jobs", "")
	ctx, cancel := context.WithTimeout(b.t.Context(), 50*time.Second) // before the client is dropped
	defer cancel()
	b.daemon.parts.transfers.Stop()
	must(b.t, ctx.Err())
}
