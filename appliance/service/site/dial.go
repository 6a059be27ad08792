package site

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"syscall"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/sitetext"
)

// Times of the search for a node that answers.
const (
	connectLimit = 30 * time.Second
	headStart    = 200 * time.Millisecond // of an address before the next is tried too
	preferWait   = 2 * time.Second        // for the preferred node, once another has answered
)

// maxNamedFailures bounds the addresses that an error lists.
const maxNamedFailures = 4

// farSite is a cluster to be dialed.
type farSite struct {
	name, fingerprint string
	addresses         []records.SiteAddress
	prefer            string           // a node; may be empty
	table             *connectionTable // nil if it is no site yet
	fixed             bool             // the addresses are from this site's administrator
	large             largeRoutes
}

// dialResult is the outcome of the first call at one address.
type dialResult[Out any] struct {
	link   *Link
	answer Out
	err    error
}

// Connect returns a link to a node of the site: to preferNode if that is not empty and answers. It returns an
// Unavailable error if none does. That takes three round trips, so keep a link while it works.
func (s *Service) Connect(ctx context.Context, name, preferNode string) (*Link, error) {
	link, _, err := s.greet(ctx, name, preferNode, false)
	return link, err
}

// dialAny makes the call first at the site's addresses, one shortly after the other, until it succeeds. first
// must be harmless if it runs several times. It may set the link's node.
func dialAny[Out any](
	ctx context.Context, id *clusterIdentity, to *farSite, first func(context.Context, *Link) (Out, error),
) dialResult[Out] {
	ctx, cancel := context.WithTimeout(ctx, connectLimit)
	defer cancel()
	waiting := to.inOrder()
	results := make(chan dialResult[Out], len(waiting))
	var all []dialResult[Out]
	var patience <-chan time.Time
	running := 0
	for found := false; !found && running+len(waiting) > 0; {
		var next <-chan time.Time
		if len(waiting) > 0 {
			link := newLink(id, to, waiting[0].Address)
			waiting, running, next = waiting[1:], running+1, time.After(headStart)
			go func() {
				answer, err := first(ctx, link)
				results <- dialResult[Out]{link, answer, err}
			}()
		}
		select {
		case <-next:
		case <-patience:
			found = true
		case r := <-results:
			all, running = append(all, r), running-1
			found = r.err == nil && (to.prefer == "" || r.link.node == to.prefer)
			if r.err == nil && patience == nil {
				patience = time.After(preferWait)
			}
		}
	}
	for cancel(); running > 0; running-- {
		all = append(all, <-results)
	}
	return keepBest(to, all)
}

// inOrder returns the addresses with those of the preferred node first.
func (to *farSite) inOrder() []records.SiteAddress {
	var first, rest []records.SiteAddress
	for _, a := range to.addresses {
		if a.Node == to.prefer {
			first = append(first, a)
		} else {
			rest = append(rest, a)
		}
	}
	return append(first, rest...)
}

// keepBest closes all links but that of the preferred node, or else of the first that has answered.
func keepBest[Out any](to *farSite, all []dialResult[Out]) dialResult[Out] {
	best := slices.IndexFunc(all, func(r dialResult[Out]) bool { return r.err == nil && r.link.node == to.prefer })
	if best < 0 {
		best = slices.IndexFunc(all, func(r dialResult[Out]) bool { return r.err == nil })
	}
	var failures []dialFailure
	for i, r := range all {
		if i != best {
			r.link.Close()
			failures = append(failures, dialFailure{r.link.address, r.err})
		}
	}
	if best < 0 {
		return dialResult[Out]{err: explainFailures(to, failures)}
	}
	return all[best]
}

// dialFailure says why an address was of no use.
type dialFailure struct {
	address string
	err     error
}

// explainFailures returns what the site itself has said, or else what happened at its addresses.
func explainFailures(to *farSite, failures []dialFailure) error {
	if len(failures) == 0 {
		return api.Errorf(api.Unavailable, "site %s has not advertised an address", to.name).
			WithHint("if pairing was interrupted, repeat `lunarctl site pair` at that site with the same token")
	}
	var refusal error
	var parts []string
	hint := "check the network, and that the site's firewall allows this port"
	for _, f := range failures {
		reason := f.reason()
		switch {
		case IsRefusal(f.err):
			if refusal == nil || api.CodeOf(refusal) == api.Unavailable {
				refusal = f.err
			}
		case errors.Is(f.err, syscall.ECONNREFUSED):
			hint = "its lunard is stopped, or has neither a paired site nor a valid token"
		case errors.Is(f.err, errOtherKey) && len(failures) == 1:
			hint = "check the address; a cluster that has removed its last site has a new key, and must be paired again"
		}
		parts = append(parts, f.address+": "+reason)
	}
	if refusal != nil {
		return refusal
	}
	if slices.Sort(parts); len(parts) > maxNamedFailures {
		parts = append(parts[:maxNamedFailures], fmt.Sprintf("%d more", len(parts)-maxNamedFailures))
	}
	return api.Errorf(api.Unavailable, "%s", sitetext.NoAnswer(to.name, parts)).WithHint("%s", hint)
}

func (f dialFailure) reason() string {
	if errno, ok := errors.AsType[syscall.Errno](f.err); ok {
		return errno.Error()
	}
	if failure, ok := errors.AsType[net.Error](f.err); ok && failure.Timeout() {
		return "timed out"
	}
	if failure, ok := errors.AsType[*linkError](f.err); ok && failure.cause != nil {
		return farText(failure.cause.Error())
	}
	return f.err.Error()
}
