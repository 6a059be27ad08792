package peers

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/internal/querytimeout"
)

var nameCall = Route[string, string]{Path: "/name"}

// serveName answers with the node's name and the request.
func serveName(nodes ...*testNode) {
	for _, n := range nodes {
		nameCall.Serve(n.Client, n.mux,
			func(_ context.Context, in string) (string, error) { return n.deps.Node + in, nil })
	}
}

func TestOnReachesAnyNode(t *testing.T) {
	a, b, _ := newNodes(t)
	serveName(a, b)
	a.server.Close() // this node needs no network
	line := a.NewLine()
	defer line.Close()
	for _, n := range []*testNode{a, b} {
		if got, err := nameCall.On(t.Context(), a.Client, n.deps.Node, "!"); got != n.deps.Node+"!" || err != nil {
			t.Errorf("node %s answers %q, %v", n.deps.Node, got, err)
		}
		if got, err := nameCall.OnLine(t.Context(), line, n.member(), "!"); got != n.deps.Node+"!" || err != nil {
			t.Errorf("node %s answers %q, %v over a line", n.deps.Node, got, err)
		}
	}
	if _, err := nameCall.On(t.Context(), a.Client, "d", ""); api.CodeOf(err) != api.NotFound {
		t.Errorf("the call of an unknown node returns %v", err)
	}
}

func TestReasonReachesTheCaller(t *testing.T) {
	a, b, _ := newNodes(t)
	refusals := map[string]*api.Error{
		"new": {Code: api.Exists, Message: "any words", Reason: api.AlreadyVolume, Subject: "V"},
		"0.8": {Code: api.Exists, Message: "/dev/sdb is volume V already (w)"},
	}
	nameCall.Serve(b.Client, b.mux, func(_ context.Context, in string) (string, error) { return "", refusals[in] })
	for release := range refusals {
		_, err := nameCall.On(t.Context(), a.Client, "b", release)
		if e, ok := errors.AsType[*api.Error](err); !ok || e.Reason != api.AlreadyVolume || e.Subject != "V" {
			t.Errorf("%s: %#v", release, err)
		}
	}
}

func TestOnAllReturnsEachResultInOrder(t *testing.T) {
	a, b, _ := newNodes(t)
	serveName(a, b) // c has an older release
	r := nameCall.OnAll(t.Context(), b.Client, "")
	if len(r) != 3 || r[0].Value != "b" || r[1].Value != "a" || r[2].Peer.Name != "c" {
		t.Fatalf("the results are %+v", r)
	}
	failed, ok := errors.AsType[*NoAnswerError](r[2].Err)
	if !ok || failed.Node != "c" || !strings.Contains(failed.Error(), "does not support the request") {
		t.Errorf("a node without the route causes %v", r[2].Err)
	}
}

func TestErrorsKeepTheirTypeOnlyOnThisNode(t *testing.T) {
	a, b, _ := newNodes(t)
	for _, n := range []*testNode{a, b} {
		nameCall.Serve(n.Client, n.mux, func(context.Context, string) (string, error) {
			return "", Decline(fs.ErrNotExist)
		})
	}
	if _, err := nameCall.On(t.Context(), a.Client, "a", ""); !errors.Is(err, fs.ErrNotExist) || isDeclined(err) {
		t.Errorf("this node returns %#v", err)
	}
	if _, err := nameCall.On(t.Context(), a.Client, "b", ""); api.CodeOf(err) != api.NotFound || isDeclined(err) {
		t.Errorf("another node returns %#v", err)
	}
}

func TestTimeoutBoundsOnlyOtherNodes(t *testing.T) {
	a, b, _ := newNodes(t)
	slow := Route[None, bool]{Method: http.MethodGet, Path: "/slow", Timeout: time.Millisecond}
	for _, n := range []*testNode{a, b} {
		slow.Serve(n.Client, n.mux, func(ctx context.Context, _ None) (bool, error) {
			time.Sleep(50 * time.Millisecond)
			return true, ctx.Err()
		})
	}
	if r := slow.OnAll(t.Context(), a.Client, nil); r[0].Err != nil || !errors.Is(r[1].Err, context.DeadlineExceeded) {
		t.Errorf("the results are %+v", r)
	}
	if r := slow.OnOthers(querytimeout.AtLeast(t.Context(), time.Minute), a.Client, nil); !r[0].Value {
		t.Errorf("with an extended timeout, the results are %+v", r)
	}
}

func TestHandlerEndsWithItsCaller(t *testing.T) {
	a, b, _ := newNodes(t)
	ctx, cancel := context.WithCancel(t.Context())
	route, ended := Route[None, bool]{Method: http.MethodGet, Path: "/wait"}, make(chan struct{})
	route.Serve(b.Client, b.mux, func(ctx context.Context, _ None) (bool, error) {
		cancel()
		<-ctx.Done()
		close(ended)
		return false, ctx.Err()
	})
	if _, err := route.On(ctx, a.Client, "b", nil); !errors.Is(err, context.Canceled) {
		t.Errorf("the call returns %v", err)
	}
	<-ended
}

// checkRequest compares a request with what the previous release sends and expects, in both directions.
func checkRequest[In any](t *testing.T, route Route[In, string], in In, want string) {
	t.Helper()
	a, b, c := newNodes(t)
	b.mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		fmt.Fprintf(w, "%q", r.Method+" "+r.RequestURI+" "+string(body))
	})
	if got, err := route.On(t.Context(), a.Client, "b", in); got != want || err != nil {
		t.Errorf("the request is %q, %v; want %q", got, err, want)
	}
	route.Serve(c.Client, c.mux, func(_ context.Context, in In) (string, error) { return fmt.Sprint(in), nil })
	if got, err := route.On(t.Context(), a.Client, "c", in); got != fmt.Sprint(in) || err != nil {
		t.Errorf("%v arrives as %s, %v", in, got, err)
	}
}

func TestRequestsOnTheWire(t *testing.T) {
	checkRequest(t, nameCall, "x", `POST /name "x"`)
	checkRequest(t, Route[struct{}, string]{Path: "/p"}, struct{}{}, `POST /p {}`)
	checkRequest(t, Route[None, string]{Method: http.MethodGet, Path: "/p"}, nil, `GET /p null`)
	checkRequest(t, Route[ByID[None], string]{Path: "/p/{id}/q"}, ByID[None]{ID: "x/y"}, `POST /p/x%2Fy/q null`)
	checkRequest(t, Route[ByID[int], string]{Method: http.MethodDelete, Path: "/p/{id}"}, ByID[int]{"x", 7},
		`DELETE /p/x 7`)
	checkRequest(t, Route[Query, string]{Method: http.MethodGet, Path: "/p"}, Query{"k": {"v"}}, `GET /p?k=v null`)
}

func TestUnreadableRequestIsInvalid(t *testing.T) {
	a, b, _ := newNodes(t)
	serveName(b)
	_, err := Route[int, string]{Path: nameCall.Path}.On(t.Context(), a.Client, "b", 1)
	if api.CodeOf(err) != api.Invalid {
		t.Errorf("the call returns %v", err)
	}
}

func TestResponseLimit(t *testing.T) {
	a, b, _ := newNodes(t)
	serveName(b)
	route := nameCall
	route.MaxResponse = int64(len("\"bx\"\n"))
	if _, err := route.On(t.Context(), a.Client, "b", "x"); err != nil {
		t.Errorf("a response at the limit causes %v", err)
	}
	if _, err := route.On(t.Context(), a.Client, "b", "xx"); !errors.Is(err, ErrResponseTooLarge) {
		t.Errorf("a response beyond the limit causes %v", err)
	}
}

func TestDownload(t *testing.T) {
	a, b, _ := newNodes(t)
	download := Download[string]{Path: "/file"}
	download.Serve(b.Client, b.mux, func(name string) (io.ReadCloser, error) {
		if name != "bundle" {
			return nil, fs.ErrNotExist
		}
		return io.NopCloser(strings.NewReader("content")), nil
	})
	file, err := download.From(t.Context(), a.Client, b.member(), "bundle")
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	if data, err := io.ReadAll(file); string(data) != "content" {
		t.Errorf("the file has %q, %v", data, err)
	}
	if _, err := download.From(t.Context(), a.Client, b.member(), "other"); api.CodeOf(err) != api.NotFound {
		t.Errorf("a missing file causes %v", err)
	}
}
