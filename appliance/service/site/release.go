package site

import (
	"context"
	"net/http"
	"strings"

	"lunar/appliance/api"
	"lunar/internal/release"
)

// checkCallerRelease refuses a call from a site that is too old. Every link and every transfer begins with a call.
//
// Until 0.10: 0.8 names no release, but it is the first to send progressHeader.
func checkCallerRelease(r *http.Request) error {
	if r.Header.Get(progressHeader) == "" {
		return api.Errorf(api.Refused, "the calling site %s", release.TooOldText)
	}
	return nil
}

// checkRelease refuses a node of the site that is too old. It changes nothing there, and needs no pairing.
//
// Until 0.10: 0.7 and 0.8 differ only in the words with which they refuse a request without a protocol version.
func (l *Link) checkRelease(ctx context.Context) error {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, l.URL(pathHello), http.NoBody)
	if err != nil {
		return err
	}
	resp, err := l.transport.RoundTrip(r)
	if err != nil {
		return l.broken(err)
	}
	defer func() { _ = resp.Body.Close() }()
	switch err := l.Refusal(resp); {
	case !IsRefusal(err):
		return err
	case strings.Contains(err.Error(), "it speaks version"):
		return &linkError{public: api.Errorf(api.Refused, "site %s %s", l.site, release.TooOldText)}
	}
	return nil
}
