package sanconnect

import (
	"context"
	"fmt"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/machine/san"
	"lunar/appliance/service/problemkind"
	"lunar/internal/clock"
)

const (
	pollInterval = 5 * time.Second
	// firstAttemptLimit is how long a portal may wait for its first login attempt.
	firstAttemptLimit = 2 * time.Minute
	maxNamed          = 4 // portals in a problem's text
)

// Run watches this node's portals until ctx ends.
func (svc *Service) Run(ctx context.Context) {
	if svc.Machines.Local.Socket == "" {
		return
	}
	for allTried := time.Now(); ; {
		// While the agent does not answer, the known problems stay.
		if s, err := san.Summary.Call(ctx, svc.Machines.Local, struct{}{}); err == nil {
			failures, waiting := portalFailures(s)
			if !waiting {
				allTried = time.Now()
			} else if time.Since(allTried) > firstAttemptLimit {
				failures = append(failures,
					"no login was attempted, which means that the unit lunar-san or lunar-san-host is not running")
			}
			svc.problems.Store(new(svc.problemsOf(failures)))
		}
		if clock.Sleep(ctx, clock.UntilTick(pollInterval)) != nil {
			return
		}
	}
}

func portalFailures(s api.SAN) (failures []string, waiting bool) {
	if s.Fault != "" {
		failures = append(failures, s.Fault)
	}
	for _, c := range s.Connections {
		for _, p := range c.Portals {
			waiting = waiting || p.State == api.SANConnecting
			if p.State == api.SANFailed {
				failures = append(failures, fmt.Sprintf("%s of %s: %s", p.Address, c.Name, p.Reason))
			}
		}
	}
	return failures, waiting
}

func (svc *Service) problemsOf(failures []string) []api.Problem {
	if len(failures) == 0 {
		return nil
	}
	list := strings.Join(failures[:min(len(failures), maxNamed)], "; ")
	if more := len(failures) - maxNamed; more > 0 {
		list += fmt.Sprintf("; and %d more", more)
	}
	subject := problemkind.Subject{Name: svc.Node}
	return []api.Problem{problemkind.SANPortal.Newf(subject, "node %s cannot use a SAN portal: %s", svc.Node, list)}
}

// Problems returns one problem for all of this node's failed portals. It only reads memory.
func (svc *Service) Problems() []api.Problem {
	if problems := svc.problems.Load(); problems != nil {
		return *problems
	}
	return nil
}
