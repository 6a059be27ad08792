package conventions

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/control/openapi"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/apicheck"
	"lunar/appliance/test/lab/labtest"
)

func TestMain(m *testing.M) { labtest.Main(m) }

const (
	mib     = 1 << 20
	async   = "Prefer: respond-async"
	apiPort = "9444"
)

type testCluster struct {
	t          *testing.T
	ctx        context.Context
	n1, n2, n3 *lab.ClusterNode
}

func TestConventions(t *testing.T) {
	ctx, l := labtest.Open(t, 10*time.Minute, "mkfs.xfs")
	nodes, err := l.Cluster(ctx, lab.ClusterConfig{Size: 512 * mib, Lease: "10s",
		Extra: "[network]\nmissed = 100\n[api]\naddress = \"0.0.0.0:" + apiPort + "\"\n"})
	labtest.Check(t, err)
	labtest.Check(t, nodes.Serve(ctx, mib))
	c := &testCluster{t: t, ctx: ctx}
	c.n1, err = nodes.Coordinator(ctx)
	labtest.Check(t, err)
	c.n2, c.n3 = nodes.Others(c.n1)[0], nodes.Others(c.n1)[1]

	if _, served := c.call(c.n1, "GET /v1/openapi.json", "", 200); served != openapi.JSON {
		t.Error("the node serves another description")
	}
	c.pages()
	c.repeats()
	c.repeatsByTokens()
	c.secrets()
	c.results()
	c.events()
	c.cancel()
	c.death()
	if n, _ := apicheck.File(l.Recording); n < 50 {
		t.Errorf("only %d exchanges were recorded", n)
	}
}

func (c *testCluster) send(n *lab.ClusterNode, call string, body io.Reader, headers ...string) (*http.Response, error) {
	method, path, _ := strings.Cut(call, " ")
	r, err := http.NewRequestWithContext(c.ctx, method, "http://lunard"+path, body)
	if err != nil {
		return nil, err
	}
	for _, h := range headers {
		if name, value, ok := strings.Cut(h, ": "); ok {
			r.Header.Set(name, value)
		}
	}
	dial := func(context.Context, string, string) (net.Conn, error) { return net.Dial("unix", n.Socket) }
	return (&http.Transport{DialContext: dial, DisableKeepAlives: true}).RoundTrip(r)
}

func (c *testCluster) call(n *lab.ClusterNode, call, body string, status int, headers ...string) (http.Header, string) {
	c.t.Helper()
	resp, err := c.send(n, call, strings.NewReader(body), headers...)
	labtest.Check(c.t, err)
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != status {
		c.t.Fatalf("%s at %s: %s %s, %v; want %d", call, n.Name, resp.Status, text, err, status)
	}
	return resp.Header, string(text)
}

func (c *testCluster) wantText(text, part string) {
	c.t.Helper()
	if !strings.Contains(text, part) {
		c.t.Errorf("%q lacks %q", text, part)
	}
}

// pages deletes each page's first image before it asks another node for the next page.
func (c *testCluster) pages() {
	for _, name := range []string{"c", "a", "z", "b"} {
		c.call(c.n1, "POST /v1/images", `{"image":"Volume1/`+name+`","size":1048576}`, 200)
	}
	if h, _ := c.call(c.n1, "GET /v1/images", "", 200); h.Get("Link") != "" {
		c.t.Error("a page without limit")
	}
	var got []string
	next := "/v1/images?volume=Volume1&limit=2"
	for _, n := range []*lab.ClusterNode{c.n1, c.n2, c.n3} {
		h, text := c.call(n, "GET "+next, "", 200)
		var page []api.Image
		labtest.Check(c.t, json.Unmarshal([]byte(text), &page))
		for _, image := range page {
			got = append(got, image.Path)
		}
		labtest.Check(c.t, n.API.DeleteImage(c.ctx, page[0].Name(), true))
		next = strings.TrimSuffix(strings.TrimPrefix(h.Get("Link"), "<"), `>; rel="next"`)
	}
	if !slices.Equal(got, []string{"a", "b", "c", "disk.img", "z"}) || next != "" {
		c.t.Errorf("pages %q, then %q", got, next)
	}
	for _, bad := range []string{"limit=0", "limit=1001", "limit=x", "limit=1&after=x"} {
		c.call(c.n1, "GET /v1/sessions?"+bad, "", 400)
	}
}

func (c *testCluster) repeats() {
	for i, r := range []struct {
		call, body string
		status     int
	}{
		{"POST /v1/images", `{"image":"Volume1/once","size":1048576}`, 200},
		{"DELETE /v1/images/Volume1/once", "", 204},
		{"DELETE /v1/images/Volume1/once", "", 404},
		{"PUT /v1/uploads/Volume1/sent?size=4096", strings.Repeat("\x01", 4096), 200},
	} {
		key := fmt.Sprint("Idempotency-Key: ", i)
		_, first := c.call(c.n1, r.call, r.body, r.status, key)
		if h, again := c.call(c.n2, r.call, r.body, r.status, key); again != first || h.Get(api.ReplayedHeader) != "true" {
			c.t.Errorf("%s: %s, then %v %s", r.call, first, h, again)
		}
		c.call(c.n3, "DELETE /v1/images/Volume1/b", "", 400, key)
	}
	c.call(c.n3, "DELETE /v1/images/Volume1/b", "", 400, "Idempotency-Key: "+strings.Repeat("k", 256))
}

// repeatsByTokens uses the same keys for two tokens. The repeated deletion has no target left that
// would authorize it.
func (c *testCluster) repeatsByTokens() {
	for _, name := range []string{"one", "two"} {
		token, err := c.n1.API.CreateAPIToken(c.ctx, api.CreateAPIToken{Name: name, Role: api.TokenOperator, Volumes: []string{"Volume1"}})
		labtest.Check(c.t, err)
		for _, n := range []*lab.ClusterNode{c.n1, c.n2} {
			client, err := api.NewRemoteClient(api.Remote{
				Servers: []string{net.JoinHostPort(n.Address, apiPort)}, Token: token.Secret, Fingerprint: token.Fingerprint,
			})
			labtest.Check(c.t, err)
			c.t.Cleanup(client.Close)
			labtest.Check(c.t, lab.Poll(time.Minute, func() error { _, err := client.Version(c.ctx); return err }))
			target := "iqn.2026-01.lunar.test:" + name
			_, err = client.CreateTarget(api.WithIdempotencyKey(c.ctx, "0"), target)
			labtest.Check(c.t, err)
			labtest.Check(c.t, client.DeleteTarget(api.WithIdempotencyKey(c.ctx, "1"), target, false))
			apitest.WantRefusal(c.t, client.DeleteTarget(api.WithIdempotencyKey(c.ctx, "2"), lab.ClusterTarget, true), api.Forbidden)
			if jobs, err := client.AllJobs(c.ctx); err != nil || len(jobs) != 2 {
				c.t.Errorf("jobs of %s: %+v, %v", name, jobs, err)
			}
		}
	}
}

func (c *testCluster) secrets() {
	const key, request = "Idempotency-Key: for-a-secret", `{"name":"three","role":"viewer"}`
	_, text := c.call(c.n1, "POST /v1/tokens", request, 200, key, async)
	var token api.CreatedAPIToken
	labtest.Check(c.t, json.Unmarshal([]byte(text), &token))
	_, text = c.call(c.n2, "POST /v1/tokens", request, 409, key)
	c.wantText(text, "holds a secret")
	var database bytes.Buffer
	_, err := c.n1.API.SaveCluster(c.ctx, &database)
	labtest.Check(c.t, err)
	if saved := database.String(); strings.Contains(saved, token.Secret) || !strings.Contains(saved, "holds a secret") {
		c.t.Error("the database has the secret, or lacks the job")
	}
}

func (c *testCluster) results() {
	const thick = `{"image":"Volume1/thick","size":8388608,"thick":true}`
	for _, r := range []struct {
		call, body, want string
		exit             int
	}{
		{"POST /v1/images", thick, `"path":"thick"`, 0},
		{"POST /v1/images", thick, "exists", 1},
		{"POST /v1/volumes/Volume1/repair", `{"noCheck":true,"defragment":["Volume1/b"]}`, `"phase":"done"`, 0},
	} {
		h, _ := c.call(c.n2, r.call, r.body, 202, async)
		out, err := c.n3.Ctl(c.ctx, "job", "wait", strings.TrimPrefix(h.Get("Location"), "/v1/jobs/"))
		if c.wantText(fmt.Sprint(out, err), r.want); lab.ExitStatus(err) != r.exit {
			c.t.Errorf("%s: %v", r.call, err)
		}
	}
}

// events continues one node's stream at another.
func (c *testCluster) events() {
	var seen []api.Event
	labtest.Check(c.t, c.n1.API.Log(c.ctx, "", false, func(e api.Event) error { seen = append(seen, e); return nil }))
	resp, err := c.send(c.n2, fmt.Sprint("GET /v1/log?follow=true&after=", seen[3].Seq), nil)
	labtest.Check(c.t, err)
	defer resp.Body.Close()
	var next api.Event
	if err := json.NewDecoder(resp.Body).Decode(&next); err != nil || next.Seq != seen[4].Seq || next.Text != seen[4].Text {
		c.t.Errorf("%+v, %v; want %+v", next, err, seen[4])
	}
}

const slowUpload = "PUT /v1/uploads/Volume1/slow?size=16777216"

// stallUpload sends half of an image to n3, and waits until n2 shows the progress. finish sends the
// rest and waits for the request's end.
func (c *testCluster) stallUpload(header string) (id string, finish func()) {
	labtest.Check(c.t, lab.Poll(time.Minute, func() error {
		if jobs, err := c.n3.API.Jobs(c.ctx); err != nil || len(jobs) > 0 {
			return errors.Join(fmt.Errorf("earlier jobs %+v", jobs), err)
		}
		return nil
	}))
	half := labtest.RandomBytes(8 * mib)
	clear(half[:4096]) // no format's signature
	pause, resume := io.Pipe()
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		if resp, err := c.send(c.n3, slowUpload, io.MultiReader(bytes.NewReader(half), pause, bytes.NewReader(half)), header); err == nil {
			resp.Body.Close()
		}
	}()
	labtest.Check(c.t, lab.Poll(time.Minute, func() error {
		jobs, err := c.n2.API.Jobs(c.ctx)
		if len(jobs) != 1 || jobs[0].Done == 0 || jobs[0].Total != 16*mib || jobs[0].Node != c.n3.Name {
			return errors.Join(fmt.Errorf("jobs %+v", jobs), err)
		}
		id = jobs[0].ID
		return nil
	}))
	return id, func() { resume.Close(); <-ended }
}

func (c *testCluster) awaitState(n *lab.ClusterNode, id string, want api.JobState) {
	c.t.Helper()
	labtest.Check(c.t, lab.Poll(time.Minute, func() error {
		if job, err := n.API.Job(c.ctx, id); job.State != want {
			return errors.Join(fmt.Errorf("job %+v, want %q", job, want), err)
		}
		return nil
	}))
}

func (c *testCluster) cancel() {
	for _, header := range []string{"", "Idempotency-Key: canceled"} {
		id, finish := c.stallUpload(header)
		labtest.Check(c.t, lab.Poll(time.Minute, func() error { return c.n1.Script(c.ctx, "job cancel "+id) }))
		if header == "" {
			c.awaitState(c.n3, id, "") // it has no record
			finish()
		} else {
			finish()
			c.awaitState(c.n2, id, api.JobCanceled)
		}
		c.call(c.n1, "GET /v1/images/Volume1/slow", "", 404)
	}
}

func (c *testCluster) death() {
	const key = "Idempotency-Key: lost"
	id, finish := c.stallUpload(key)
	c.n3.Kill()
	finish()
	c.awaitState(c.n1, id, api.JobUnknown)
	labtest.Check(c.t, c.n3.Start(c.ctx))
	c.awaitState(c.n3, id, api.JobUnknown)
	_, text := c.call(c.n2, slowUpload, "", 500, key)
	c.wantText(text, `"code":"unknown"`)
	out, err := c.n3.Ctl(c.ctx, "job", "list", "--all")
	c.wantText(fmt.Sprint(out, err), id+"  unknown")
}
