package server

import (
	"bytes"
	"cmp"
	"encoding/json"
	"io"
	"net/http"
	"os"
	"strings"
	"sync"

	"lunar/appliance/api"
	"lunar/appliance/control/openapi"
)

// RecordEnv is the environment variable that names a file to which Recorded appends. Tests check
// that file against the API's description.
const RecordEnv = "LUNAR_API_RECORD"

// Bounds of a recording, in bytes.
const (
	maxRecordedBody = 16 * api.MaxBody
	maxRecording    = 512 << 20
)

// Recorded returns next, which records its exchanges if RecordEnv is set.
func Recorded(next http.Handler) http.Handler {
	path := os.Getenv(RecordEnv)
	if path == "" {
		return next
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		rec := &exchangeRecorder{statusRecorder: statusRecorder{ResponseWriter: w}, path: path, r: r}
		inner := r.WithContext(r.Context()) // the HTTP server keeps its own request unchanged
		if r.Body != http.NoBody {
			rec.request.ReadCloser, inner.Body = r.Body, &rec.request
		}
		next.ServeHTTP(rec, inner)
		if !rec.streamed {
			rec.save()
		}
	})
}

// recordedBody keeps the beginning of what is read from a request.
type recordedBody struct {
	io.ReadCloser
	mu   sync.Mutex // guards data
	data []byte
}

func (b *recordedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.data = append(b.data, p[:min(n, api.MaxBody-len(b.data))]...)
	return n, err
}

func (b *recordedBody) masked() json.RawMessage {
	b.mu.Lock()
	defer b.mu.Unlock()
	out, _ := maskSecrets(b.data)
	return out
}

// exchangeRecorder records what a handler writes, whether or not the client receives it.
type exchangeRecorder struct {
	statusRecorder
	path     string
	r        *http.Request
	request  recordedBody
	response []byte
	streamed bool
}

func (rec *exchangeRecorder) mediaType() string {
	mediaType, _, _ := strings.Cut(rec.Header().Get("Content-Type"), ";")
	return mediaType
}

// Write implements http.ResponseWriter.
func (rec *exchangeRecorder) Write(p []byte) (int, error) {
	mediaType := rec.mediaType()
	if mediaType == mediaJSON || mediaType == mediaJSONLines {
		rec.response = append(rec.response, p[:min(len(p), maxRecordedBody-len(rec.response))]...)
	}
	if mediaType == mediaJSONLines && bytes.HasSuffix(p, []byte("\n")) {
		rec.save()
		rec.response, rec.streamed = rec.response[:0], true
	}
	return rec.statusRecorder.Write(p)
}

func (rec *exchangeRecorder) save() {
	e := openapi.Exchange{
		Method: rec.r.Method, URL: rec.r.URL.RequestURI(), Header: map[string]string{}, Request: rec.request.masked(),
		Status: cmp.Or(rec.status, http.StatusOK), MediaType: rec.mediaType(),
	}
	for _, name := range []string{api.IdempotencyHeader, api.PreferHeader} {
		if value := rec.r.Header.Get(name); value != "" {
			e.Header[name] = value
		}
	}
	if n := len(rec.response); n > 0 && n < maxRecordedBody {
		e.Response, _ = maskSecrets(rec.response)
		e.NotJSON = e.Response == nil
	}
	if line, err := json.Marshal(e); err == nil {
		appendLine(rec.path, line)
	}
}

// appendLine writes the line break first, so that a line cut by a kill does not spoil the next. It
// ignores errors: a recording must not change what the node answers.
func appendLine(path string, line []byte) {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		return
	}
	defer func() { _ = f.Close() }()
	if info, err := f.Stat(); err == nil && info.Size() < maxRecording {
		_, _ = f.Write(append([]byte("\n"), line...))
	}
}
