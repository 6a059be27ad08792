package api

import (
	"context"
	"net/http"
	"net/url"
	"time"
)

// MaxMute is the longest time for which an alert can be muted.
const MaxMute = 90 * 24 * time.Hour

// SilenceAlert acknowledges or mutes a problem.
type SilenceAlert struct {
	Problem string `json:"problem"` // the problem's key; a mute also takes a kind
	// Duration mutes the problem for that long, even if it recurs or worsens. Without a duration, a current problem
	// is acknowledged until it ends or changes severity.
	Duration time.Duration `json:"durationNs,omitempty"`
	Comment  string        `json:"comment,omitempty"`
}

// Silence is an acknowledgement or a mute. It suppresses new alerts, and does not change the health.
type Silence struct {
	Problem string    `json:"problem"`          // a key or a kind
	Health  Health    `json:"health,omitempty"` // the severity that was acknowledged
	Until   time.Time `json:"until,omitzero"`   // the end of a mute; absent for an acknowledgement
	Comment string    `json:"comment,omitempty"`
	By      string    `json:"by,omitempty"`
	Created time.Time `json:"created"`
}

// Covers reports whether the silence applies to a problem.
func (s Silence) Covers(p Problem) bool {
	if s.Until.IsZero() {
		return s.Problem == p.Key && (p.Health != HealthCritical || s.Health == HealthCritical)
	}
	return s.Problem == p.Key || s.Problem == p.Kind
}

const silencesPath = "/v1/alerts/silences"

// Silences lists the acknowledgements and mutes that are in effect.
func (c *monitorClient) Silences(ctx context.Context) ([]Silence, error) {
	return call[[]Silence](ctx, &c.requestSender, http.MethodGet, silencesPath, nil)
}

// SilenceAlert acknowledges or mutes a problem, replacing its earlier silence.
func (c *monitorClient) SilenceAlert(ctx context.Context, r SilenceAlert) (Silence, error) {
	return call[Silence](ctx, &c.requestSender, http.MethodPut, silencesPath, r)
}

// RemoveSilence ends an acknowledgement or a mute.
func (c *monitorClient) RemoveSilence(ctx context.Context, problem string) error {
	return c.do(ctx, http.MethodDelete, silencesPath+"?problem="+url.QueryEscape(problem), nil, nil)
}
