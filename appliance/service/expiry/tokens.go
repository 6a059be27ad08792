package expiry

import (
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/internal/words"
	"lunar/appliance/service/problemkind"
)

const (
	// tokenWarningShare bounds the warning to the last third of a token's lifetime. Otherwise a token that is replaced
	// every week would be a warning at all times.
	tokenWarningShare = 3
	// A token with a shorter lifetime is meant to expire, so it is never a warning.
	minWarnedLifetime = 24 * time.Hour
	// After this time, an expired token that nobody has replaced has no client any more.
	expiredWarningPeriod = 7 * 24 * time.Hour
	// maxTokenProblems keeps tokens from filling the journal of alerts.
	maxTokenProblems = 16
)

// tokenKind returns the kind of a token's problem, or nil.
func tokenKind(t *api.AccessToken, now time.Time) *problemkind.Kind {
	left, lifetime := t.Expires.Sub(now), t.Expires.Sub(t.Created)
	switch {
	case t.Expires.IsZero() || left > warningPeriod:
		return nil
	case left <= 0 && (lifetime < minWarnedLifetime || -left > expiredWarningPeriod):
		return problemkind.TokenLapsed
	case left <= 0:
		return problemkind.TokenExpired
	case lifetime < minWarnedLifetime || left > lifetime/tokenWarningShare:
		return problemkind.TokenShortLived
	}
	return problemkind.TokenExpiring
}

// tokenProblems returns the problems of the first tokens, warnings before notices, and one problem for further warnings.
func tokenProblems(tokens []api.AccessToken, now time.Time) []api.Problem {
	var warnings, notices []api.Problem
	for i := range tokens {
		t := &tokens[i]
		kind := tokenKind(t, now)
		if kind == nil {
			continue
		}
		p := kind.Newf(problemkind.Subject{Name: t.Name}, "API token %s %s", t.Name, describeEnd(t.Expires, now))
		if p.Health == api.HealthNotice {
			notices = append(notices, p)
		} else {
			warnings = append(warnings, p)
		}
	}
	all := slices.Concat(warnings, notices)
	all = all[:min(len(all), maxTokenProblems)]
	if more := len(warnings) - maxTokenProblems; more > 0 {
		all = append(all, problemkind.MoreTokens.Newf(problemkind.Subject{},
			"not listed: %s that expire soon or have expired", words.Count(more, "API token")))
	}
	return all
}
