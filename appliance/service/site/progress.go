package site

import (
	"context"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"sync"

	"lunar/internal/progress"
)

// progressHeader asks for an interim response, 102 Processing, for each progress.Report of the call's work.
const progressHeader = "Lunar-Site-Progress"

// hearProgress returns r with the header, and reports the other site's progress to the context of r.
func hearProgress(r *http.Request) *http.Request {
	ctx := r.Context()
	r.Header.Set(progressHeader, "1")
	trace := &httptrace.ClientTrace{Got1xxResponse: func(int, textproto.MIMEHeader) error {
		progress.Report(ctx)
		return nil
	}}
	return r.WithContext(httptrace.WithClientTrace(ctx, trace))
}

// tellProgress returns a context whose reports reach the caller of r. Call end before any other use of w.
func tellProgress(w http.ResponseWriter, r *http.Request) (ctx context.Context, end func()) {
	if r.Header.Get(progressHeader) == "" {
		return r.Context(), func() {}
	}
	var mu sync.Mutex
	ended := false
	ctx = progress.OnReport(r.Context(), func() {
		mu.Lock()
		defer mu.Unlock()
		if !ended {
			w.WriteHeader(http.StatusProcessing)
		}
	})
	return ctx, func() {
		mu.Lock()
		defer mu.Unlock()
		ended = true
	}
}
