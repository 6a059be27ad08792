package health

import (
	"context"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/service/problemkind"
)

const (
	// problemQueryLimit bounds a query for problems that may wait for the database or a volume.
	problemQueryLimit = 5 * time.Second
	// listingInterval is how often a ProblemSource checks that the images can be listed.
	listingInterval = 5 * time.Minute
)

// alerts adds the stored problems, and those of other nodes that this one does not have.
func (a *statusBuilder) alerts(ctx context.Context, b Alerts) {
	if b == nil || slices.Contains(a.unknown, allKeys) {
		return
	}
	own := a.Problems
	for _, p := range b.PeerProblems(ctx) {
		if !slices.ContainsFunc(own, func(o api.Problem) bool { return o.Key == p.Key }) {
			a.Problems = append(a.Problems, p)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, problemQueryLimit)
	defer cancel()
	stored, err := b.StoredProblems(ctx)
	a.Problems = append(a.Problems, stored...)
	if err != nil {
		a.unknown = append(a.unknown, allKeys)
		a.addf(problemkind.AlertsUnknown, noSubject, "the stored alerts cannot be read: %v", err)
	}
}

// ProblemSource implements alerts.Source with the problems of the status.
type ProblemSource struct {
	checker *Checker
	listed  time.Time // when the images were last listed without an error

	images []api.Image // of that listing
	known  bool        // it has ended in time
	online []string    // the volumes that it could include
}

// ProblemSource returns a new ProblemSource.
func (c *Checker) ProblemSource() *ProblemSource { return &ProblemSource{checker: c} }

// Problems implements alerts.Source. Unlike a status it measures no load and seldom lists images.
func (p *ProblemSource) Problems(ctx context.Context) (problems []api.Problem, unknown []string) {
	a := p.checker.assess(ctx)
	if time.Since(p.listed) >= listingInterval || !slices.Equal(a.online, p.online) {
		limited, cancel := context.WithTimeout(ctx, problemQueryLimit)
		defer cancel()
		images, err := p.checker.listImages(limited, a)
		p.images, p.known, p.online = images, err == nil, a.online
		if limited.Err() != nil || !a.addError(problemkind.ImagesUnknown, err) {
			p.listed = time.Now()
		}
	}
	if p.known {
		a.images(p.images, nil)
	}
	a.backups(ctx, p.checker, p.images, p.known)
	a.finish()
	return a.Problems, a.unknown
}

// LocalProblems implements alerts.Source.
func (p *ProblemSource) LocalProblems(ctx context.Context) []api.Problem {
	var a statusBuilder
	a.targets(p.checker.Targets(ctx))
	a.nodeSources(p.checker.Sources.Node)
	return a.Problems
}

// markSilenced notes the acknowledged and muted problems. The worst problem of a key decides, so it follows finish.
func (a *statusBuilder) markSilenced(ctx context.Context, b Alerts) {
	if b == nil || a.Health == api.HealthOK || slices.Contains(a.unknown, allKeys) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, problemQueryLimit)
	defer cancel()
	silences, _ := b.Silences(ctx) // after a failure, no problem is marked
	a.Silenced = map[string]api.Silence{}
	for _, p := range slices.Backward(a.Problems) {
		delete(a.Silenced, p.Key)
		if i := slices.IndexFunc(silences, func(s api.Silence) bool { return s.Covers(p) }); i >= 0 {
			a.Silenced[p.Key] = silences[i]
		}
	}
}
