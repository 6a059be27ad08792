package hostpaths

import (
	"context"
	"slices"
	"strings"

	"lunar/appliance/api"
)

// RestrictTarget serves POST /v1/targets/{target}/restrict. It leaves a restricted target as it is.
func (s *Service) RestrictTarget(ctx context.Context, name string) (api.Target, error) {
	t, err := s.findTarget(ctx, name)
	if err != nil || t.Restricted {
		return t, err
	}
	seen, err := s.initiatorsSeen(ctx, t.Name)
	if err != nil {
		return api.Target{}, err
	}
	if err := s.d.Targets.AllowInitiators(ctx, t.Name, seen, false); err != nil {
		return api.Target{}, err
	}
	return s.findTarget(ctx, name)
}

func (s *Service) findTarget(ctx context.Context, name string) (api.Target, error) {
	all, err := s.d.Targets.Targets(ctx)
	if err != nil {
		return api.Target{}, err
	}
	i := slices.IndexFunc(all, func(t api.Target) bool { return strings.EqualFold(t.Name, name) })
	if i < 0 {
		return api.Target{}, api.Errorf(api.NotFound, "there is no target %q", name).
			WithHint("`lunarctl target list` shows the targets")
	}
	return all[i], nil
}

// initiatorsSeen returns the initiators that are logged in to a target, or have lost a session without a logout.
func (s *Service) initiatorsSeen(ctx context.Context, target string) (seen []string, _ error) {
	live := s.d.Sessions.OnPresentNodes(ctx)
	lost, silent := s.collect(ctx, nil)
	if silent = append(silent, live.Silent...); len(silent) > 0 {
		return nil, api.Errorf(api.Unavailable, "node %s does not list its sessions", silent[0]).
			WithHint("repeat the command when `lunarctl node list` shows the node as up")
	}
	for i := range live.Sessions {
		if live.Sessions[i].Target == target {
			seen = append(seen, live.Sessions[i].Initiator)
		}
	}
	for _, all := range lost {
		for i := range all {
			if all[i].Target == target {
				seen = append(seen, all[i].Initiator)
			}
		}
	}
	if len(seen) == 0 {
		return nil, api.Errorf(api.Refused, "no initiator is logged in to target %s", target).
			WithHint("name its hosts: lunarctl target allow %s INITIATOR-IQN", target)
	}
	return seen, nil
}
