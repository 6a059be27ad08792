package site

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
)

// autoAddresses in api.ChangeSite.Addresses lets a site's addresses follow what it tells again.
const autoAddresses = "auto"

// Sites serves GET /v1/sites.
func (s *Service) Sites(ctx context.Context) ([]api.Site, error) {
	view, err := s.refresh(ctx)
	if err != nil {
		return nil, err
	}
	return s.describe(ctx, slices.Sorted(maps.Keys(view.Sites)), false)
}

// Site serves GET /v1/sites/{name}. It also asks whether the site can call this one.
func (s *Service) Site(ctx context.Context, name string) (api.Site, error) {
	return s.describeOne(ctx, name, true)
}

func (s *Service) describeOne(ctx context.Context, name string, callBack bool) (api.Site, error) {
	all, err := s.describe(ctx, []string{name}, callBack)
	if err != nil || len(all) == 0 {
		return api.Site{}, cmp.Or(err, noSuchSite(name))
	}
	return all[0], nil
}

// describe asks the sites whether they answer, all at once. It leaves out names that no site has.
func (s *Service) describe(ctx context.Context, names []string, callBack bool) ([]api.Site, error) {
	answers, failures := make([]helloAnswer, len(names)), make([]error, len(names))
	var probes sync.WaitGroup
	for i, name := range names {
		probes.Go(func() { answers[i], failures[i] = s.probe(ctx, name, callBack) })
	}
	probes.Wait()
	view, err := s.refresh(ctx)
	if err != nil {
		return nil, err
	}
	replicas, err := s.replicas(ctx)
	if err != nil {
		return nil, err
	}
	all := []api.Site{}
	for i, name := range names {
		site := view.Sites[name]
		if site == nil {
			continue
		}
		out := api.Site{
			SiteRules: api.SiteRules{Allow: view.peer(site).Allow, Keep: site.Keep}, Name: name,
			Fingerprint: site.Fingerprint, Addresses: addressTexts(site.Addresses), Paired: site.Paired,
			Replicas: replicas[name], Warnings: s.warnings(view, site, &answers[i]),
		}
		if failures[i] != nil {
			out.Problem = failures[i].Error()
		}
		all = append(all, out)
	}
	return all, nil
}

func (s *Service) warnings(view *pairingView, site *records.Site, answer *helloAnswer) []string {
	warnings, _ := s.listenerProblems(view)
	if answer.CallError != "" {
		warnings = append(warnings, fmt.Sprintf("site %s cannot connect to this cluster, which a failover requires: %s",
			site.Name, farText(answer.CallError)))
	}
	if len(view.peer(site).Allow) < len(site.Allow) {
		warnings = append(warnings, fmt.Sprintf("site %s is allowed to replicate to a volume that was ejected",
			site.Name))
	}
	return warnings
}

// ChangeSite serves PATCH /v1/sites/{name}.
func (s *Service) ChangeSite(ctx context.Context, name string, r api.ChangeSite) (_ api.Site, err error) {
	var allow []records.SiteFolder
	var keep string
	var addresses []string
	if r.Allow != nil {
		allow, err = s.parseAllow(ctx, *r.Allow)
	}
	if err == nil && r.Keep != nil {
		keep, err = s.parseKeep(*r.Keep)
	}
	if err == nil && !slices.Equal(r.Addresses, []string{autoAddresses}) {
		addresses, err = parseAddresses(r.Addresses)
	}
	if err != nil {
		return api.Site{}, err
	}
	err = s.change(ctx, func(p *records.Pairings) error {
		site := p.Sites[name]
		if site == nil {
			return noSuchSite(name)
		}
		if r.Allow != nil {
			site.Allow = allow
		}
		if r.Keep != nil {
			site.Keep = keep
		}
		if len(addresses) > 0 {
			site.Addresses, site.Fixed = withoutNodes(addresses), true
		} else if len(r.Addresses) > 0 {
			site.Fixed = false
		}
		return nil
	})
	if err != nil {
		return api.Site{}, err
	}
	s.record(ctx, "site.set", "site %s was changed", name)
	return s.describeOne(ctx, name, false)
}

// RemoveSite serves DELETE /v1/sites/{name}. It also withdraws an unused token of that name. With the last of them the
// cluster forgets its key, so that one that was stolen or copied can be replaced.
func (s *Service) RemoveSite(ctx context.Context, name string, force bool) error {
	replicas, err := s.replicas(ctx)
	if err != nil {
		return err
	}
	var text string
	err = s.change(ctx, func(p *records.Pairings) error {
		switch {
		case p.Sites[name] != nil && len(replicas[name]) > 0 && !force:
			return api.Errorf(api.Refused, "site %s has replicas: %s", name, strings.Join(replicas[name], ", ")).
				WithForceHint("delete them first; with --force they are kept, and can still fail over")
		case p.Sites[name] != nil:
			delete(p.Sites, name)
			text = "site %s was removed"
		case dropToken(p, name):
			text = "the token for site %s was withdrawn"
		default:
			return noSuchSite(name)
		}
		if !s.inUse(p) {
			p.Identity = nil
		}
		return nil
	})
	if err != nil {
		return err
	}
	s.record(ctx, "site.remove", text, name)
	_, _ = s.refresh(ctx) // only sooner than the watch would
	return nil
}
