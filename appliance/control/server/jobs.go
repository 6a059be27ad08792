package server

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"lunar/appliance/api"
)

// ClusterJobs answers for the jobs of all nodes, and runs requests as jobs.
type ClusterJobs interface {
	ListJobs(ctx context.Context, all bool) ([]api.Job, error)
	Job(ctx context.Context, id string) (api.JobDetail, error)
	CancelJob(ctx context.Context, id string) error
	// RunJob calls r.Work, unless the caller has sent r.Key before; first reports which. The work
	// outlasts ctx. Without r.Async, the job has ended when RunJob returns no error.
	RunJob(ctx context.Context, r JobRequest) (job api.JobDetail, first bool, err error)
	// Track calls work, and keeps its outcome for the list of finished jobs if it has started a long operation.
	Track(ctx context.Context, work func(context.Context) error) error
}

// JobRequest is a request whose outcome is to be kept.
type JobRequest struct {
	Method, Path string
	Key          string // empty: none
	Fingerprint  string // equal for a request and its repeats
	Async        bool
	Upload       bool // it ends with its connection, and a failure frees the key
	Work         func(context.Context) (JobResult, error)
	Refusal      error // if set, it is returned in place of starting a job
}

// JobResult is the part of a successful response that may be stored.
type JobResult struct {
	JSON     json.RawMessage // nil: no body, or withheld
	Withheld string          // the reason
}

func jobRoutes(b ClusterJobs) []Route {
	return []Route{
		value1("GET /v1/jobs", b.ListJobs, queryBool("all")).
			token(viewer).volumeToken(unchecked, ownJobs).console(api.WebReadOnly),
		value1("GET /v1/jobs/{id}", b.Job, pathValue("id")).
			token(viewer).volumeToken(unchecked, unfiltered), // package jobs checks the owner
		action1("DELETE /v1/jobs/{id}", b.CancelJob, pathValue("id")).
			token(operator).volumeToken(unchecked, unfiltered),
	}
}

// neverJobs lists the changes that ignore the headers for keys and jobs. Repeating them is harmless.
var neverJobs = []string{
	"POST /v1/cluster/init", "POST /v1/cluster/join", "POST /v1/cluster/leave", // replace the database
	"POST /v1/transfers",   // lasts as long as its connection
	"DELETE /v1/jobs/{id}", // must work when no further job is admitted
}

// TakesKey reports whether the route honours api.IdempotencyHeader.
func (rt Route) TakesKey() bool {
	return !strings.HasPrefix(rt.Pattern, "GET ") && rt.Response.MediaType != mediaBinary &&
		!slices.Contains(neverJobs, rt.Pattern)
}

// RunsAsync reports whether the route honours api.RespondAsync. An upload needs its connection, and
// so does a secret in the answer, which is never stored.
func (rt Route) RunsAsync() bool {
	return rt.TakesKey() && !rt.takesRawBody() && !hasSecretField(rt.Response.Type)
}

func (rt Route) takesRawBody() bool { return requestMedia(rt) == mediaBinary }

// serveCall serves a request, as a job if its headers ask for that.
func (s *Server) serveCall(rt *Route, w http.ResponseWriter, r *http.Request) error {
	direct := &routeCall{w: w, r: r, paged: rt.HasPages(), filter: rt.access.filter, lists: &s.lists,
		attached: s.o.Targets.AttachedInitiators}
	if !rt.TakesKey() {
		return rt.serve(direct)
	}
	job, err := parseJobRequest(rt, r)
	if err != nil {
		return err
	}
	if job.Key == "" && !job.Async || isAttachedBackup(rt, sentBody(r)) {
		return s.o.Jobs.Track(r.Context(), func(ctx context.Context) error {
			direct.r = r.WithContext(ctx)
			return rt.serve(direct)
		})
	}
	inner := r.Clone(r.Context()) // guard has buffered a JSON body
	if requestMedia(*rt) == "" {
		inner.Body = http.NoBody
	}
	out := &resultWriter{ResponseWriter: w}
	if job.Async {
		out.ResponseWriter = discardWriter{}
	}
	job.Work = func(ctx context.Context) (JobResult, error) {
		err := rt.serve(&routeCall{w: out, r: inner.WithContext(ctx), filter: rt.access.filter})
		return out.result(), err
	}
	return s.serveJob(r.Context(), rt, w, job)
}

// sentBodyKey is the context key of a JSON body as the client sent it. Checks may rewrite the body.
type sentBodyKey struct{}

func sentBody(r *http.Request) []byte {
	body, _ := r.Context().Value(sentBodyKey{}).([]byte)
	return body
}

func parseJobRequest(rt *Route, r *http.Request) (JobRequest, error) {
	key, err := parseKey(r.Header)
	job := JobRequest{
		Method: r.Method, Path: r.URL.EscapedPath(), Key: key,
		Async: prefersAsync(r.Header) && rt.RunsAsync(), Upload: rt.takesRawBody(),
	}
	if key != "" {
		job.Fingerprint = fingerprint(key, r, sentBody(r))
	}
	return job, err
}

// replayOr returns refusal, unless the request repeats one that the same token was allowed to make.
// The first may have used up what allowed it, such as a target of its own or an unused disk.
func (c *checkedRequest) replayOr(refusal error, rt *Route, w http.ResponseWriter) error {
	if c.token == nil || !rt.TakesKey() {
		return refusal
	}
	job, err := parseJobRequest(rt, c.r)
	if err != nil || job.Key == "" {
		return refusal
	}
	job.Refusal = refusal
	return c.s.serveJob(c.r.Context(), rt, w, job)
}

// isAttachedBackup reports whether a request begins a backup that ends with the connection.
func isAttachedBackup(rt *Route, body []byte) bool {
	var b api.BeginBackup
	return rt.Pattern == "POST /v1/backups" && json.Unmarshal(body, &b) == nil && b.Attached
}

// serveJob runs a job, and responds unless its work has done so.
func (s *Server) serveJob(ctx context.Context, rt *Route, w http.ResponseWriter, r JobRequest) error {
	job, first, err := s.o.Jobs.RunJob(ctx, r)
	if err != nil {
		return err
	}
	h := w.Header()
	if !first {
		h.Set(api.ReplayedHeader, "true")
	}
	switch {
	case r.Async:
		h.Set("Location", "/v1/jobs/"+job.ID)
		h.Set("Preference-Applied", api.RespondAsync)
		h.Set("Content-Type", mediaJSON)
		w.WriteHeader(http.StatusAccepted)
		return encode(w, job)
	case job.Error != nil:
		return job.Error
	case first:
		return nil
	case job.Withheld != "":
		return api.Errorf(api.Exists, "the first request with this key succeeded, but its answer was not kept: %s", job.Withheld)
	case rt.Response.MediaType == "":
		w.WriteHeader(http.StatusNoContent)
		return nil
	}
	h.Set("Content-Type", rt.Response.MediaType)
	if job.Result == nil { // a stream without lines
		return nil
	}
	return encode(w, job.Result)
}

// parseKey returns the idempotency key, which may be in quotes, or "" if there is none.
func parseKey(h http.Header) (string, error) {
	values := h.Values(api.IdempotencyHeader)
	if len(values) == 0 {
		return "", nil
	}
	key := strings.Trim(values[0], `"`)
	unprintable := func(r rune) bool { return r < ' ' || r > '~' }
	if len(values) > 1 || key == "" || len(values[0]) > api.MaxIdempotencyKey || strings.ContainsFunc(key, unprintable) {
		return "", api.Errorf(api.Invalid, "%s must be given once, as 1 to %d printable ASCII characters",
			api.IdempotencyHeader, api.MaxIdempotencyKey)
	}
	return key, nil
}

func prefersAsync(h http.Header) bool {
	for preference := range strings.SplitSeq(strings.Join(h.Values(api.PreferHeader), ","), ",") {
		if name, _, _ := strings.Cut(preference, ";"); strings.EqualFold(strings.TrimSpace(name), api.RespondAsync) {
			return true
		}
	}
	return false
}

// fingerprint identifies a request, whatever the order of its fields. It leaves secrets out,
// because a stored hash would let them be guessed.
func fingerprint(key string, r *http.Request, body []byte) string {
	masked, _ := maskSecrets(body)
	mac := hmac.New(sha256.New, []byte(key))
	fmt.Fprintf(mac, "%s %q %q %s", r.Method, r.URL.Path, r.URL.Query().Encode(), masked)
	return hex.EncodeToString(mac.Sum(nil))
}

// resultWriter passes a response on and keeps its last value; encode writes one value at a time. It
// hides write errors, so that the work outlasts its connection.
type resultWriter struct {
	http.ResponseWriter
	last []byte
}

// Write implements http.ResponseWriter.
func (w *resultWriter) Write(p []byte) (int, error) {
	w.last = append(w.last[:0], p[:min(len(p), api.MaxJobResult+1)]...)
	_, _ = w.ResponseWriter.Write(p)
	return len(p), nil
}

// Flush implements http.Flusher.
func (w *resultWriter) Flush() { _ = http.NewResponseController(w.ResponseWriter).Flush() }

// Unwrap lets http.ResponseController reach the deadlines.
func (w *resultWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w *resultWriter) result() JobResult {
	if len(w.last) > api.MaxJobResult {
		return JobResult{Withheld: "it is larger than " + api.FormatSize(api.MaxJobResult)}
	}
	if _, found := maskSecrets(w.last); found {
		return JobResult{Withheld: "it holds a secret"}
	}
	return JobResult{JSON: bytes.TrimSpace(w.last)}
}

// discardWriter is a response that nobody receives.
type discardWriter http.Header

func (w discardWriter) Header() http.Header       { return http.Header(w) }
func (discardWriter) Write(p []byte) (int, error) { return len(p), nil }
func (discardWriter) WriteHeader(int)             {}
