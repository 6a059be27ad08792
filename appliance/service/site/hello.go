package site

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/internal/release"
)

// pathHello is the first call of each Link.
const pathHello = "/site/hello"

// probeLimit bounds the question whether a site answers.
const probeLimit = 10 * time.Second

// announceAgain is the interval at which addresses are told although they have not changed. The site may have
// restored its database, or heard a node that was leaving.
const announceAgain = 5 * time.Minute

// helloCall tells a site where this one answers.
type helloCall struct {
	Addresses []records.SiteAddress `json:"addresses"`
	CallBack  bool                  `json:"callBack,omitempty"` // try whether it does
}

// helloAnswer says who has answered.
type helloAnswer struct {
	Node      string                `json:"node"`
	Release   string                `json:"release,omitempty"`
	Addresses []records.SiteAddress `json:"addresses"`
	CallError string                `json:"callError,omitempty"` // the call back has failed
}

// greet finds a node of the site. Both sides learn each other's addresses.
func (s *Service) greet(ctx context.Context, name, prefer string, callBack bool) (*Link, helloAnswer, error) {
	view, site, err := s.find(ctx, name)
	if err != nil {
		return nil, helloAnswer{}, err
	}
	id, err := view.key()
	if err != nil {
		return nil, helloAnswer{}, err
	}
	hello := helloCall{Addresses: s.ownAddresses(view, &site.SiteTerms)}
	to := &farSite{name, site.Fingerprint, site.Addresses, prefer, &s.connections, site.Fixed, s.large}
	r := dialAny(ctx, id, to, func(ctx context.Context, l *Link) (helloAnswer, error) {
		answer, err := Call[helloAnswer](ctx, l, pathHello, hello)
		l.node = farText(fmt.Sprintf("%.*s", maxNodeName, answer.Node))
		if err == nil && answer.Release == "" { // Until 0.10: 0.8 names no release.
			err = l.checkRelease(ctx)
		}
		return answer, err
	})
	if refused, ok := errors.AsType[*api.Error](r.err); ok {
		unavailable := *refused
		unavailable.Code = api.Unavailable
		return nil, helloAnswer{}, &unavailable
	}
	if r.err == nil && callBack {
		hello.CallBack = true
		if r.answer, r.err = Call[helloAnswer](ctx, r.link, pathHello, hello); r.err != nil {
			r.link.Close()
		}
	}
	if r.err != nil {
		return nil, helloAnswer{}, r.err
	}
	s.learn(ctx, site, usableAddresses(r.answer.Addresses, *r.link.reached.Load()))
	return r.link, r.answer, nil
}

// probe greets a site, and keeps no link.
func (s *Service) probe(ctx context.Context, name string, callBack bool) (helloAnswer, error) {
	limit := probeLimit
	if callBack {
		limit += connectLimit
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	link, answer, err := s.greet(ctx, name, "", callBack)
	if err == nil {
		link.Close()
	}
	return answer, err
}

func (s *Service) answerHello(ctx context.Context, from Peer, hello helloCall) (helloAnswer, error) {
	view := s.view.Load()
	site := siteWithKey(view.Pairings, callerOf(ctx).fingerprint)
	if site == nil {
		return helloAnswer{}, errUnknownSite
	}
	s.learn(ctx, site, usableAddresses(hello.Addresses, callerOf(ctx).remote))
	answer := helloAnswer{Node: s.deps.Node, Release: release.Current, Addresses: s.ownAddresses(view, &site.SiteTerms)}
	if hello.CallBack {
		turns := callerOf(ctx).share.callsBack
		if err := turns.Acquire(ctx, 1); err != nil {
			return answer, err
		}
		defer turns.Release(1)
		if _, err := s.probe(ctx, from.Name, false); err != nil {
			// The site chooses the addresses, so the reason would let it explore this cluster's network.
			s.deps.Log.Debug("a site cannot be called back", "site", from.Name, "error", err)
			answer.CallError = fmt.Sprintf("`lunarctl site show %s` at that site shows the cause", from.Name)
		}
	}
	return answer, nil
}

// learn stores the usable addresses that a site has told, unless the administrator has fixed them. What fails here
// is made up for at the next hello.
func (s *Service) learn(ctx context.Context, site *records.Site, told []records.SiteAddress) {
	if site.Fixed || len(told) == 0 || slices.Equal(told, site.Addresses) ||
		!s.connections.allowMove(site.Fingerprint) {
		return
	}
	err := s.store.Change(ctx, func(p *records.Pairings) error {
		if stored := siteWithKey(p, site.Fingerprint); stored != nil && !stored.Fixed {
			stored.Addresses = told
		}
		return nil
	})
	if err != nil {
		s.deps.Log.Debug("a site's addresses are not stored yet", "site", site.Name, "error", err)
	}
}

// announce greets each site that has not heard this cluster's present addresses from this node, whenever the
// records were read. A site could not find a cluster whose addresses have all changed.
func (s *Service) announce(ctx context.Context, read <-chan struct{}) {
	told := map[string][]records.SiteAddress{} // by fingerprint
	again := time.NewTicker(announceAgain)
	defer again.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-again.C:
			clear(told)
		case <-read:
		}
		view := s.view.Load()
		maps.DeleteFunc(told, func(key string, _ []records.SiteAddress) bool {
			return siteWithKey(view.Pairings, key) == nil
		})
		sites := slices.Collect(maps.Values(view.Sites))
		heard := make([][]records.SiteAddress, len(sites))
		var all sync.WaitGroup
		for i, site := range sites {
			heard[i] = told[site.Fingerprint]
			if own := s.ownAddresses(view, &site.SiteTerms); !slices.Equal(own, heard[i]) {
				all.Go(func() {
					if _, err := s.probe(ctx, site.Name, false); err == nil {
						heard[i] = own
					}
				})
			}
		}
		all.Wait()
		for i, site := range sites {
			told[site.Fingerprint] = heard[i]
		}
	}
}
