package peers

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/lease"
	"lunar/internal/clock"
)

// featurePoll is the interval at which the members' records follow their sessions.
const featurePoll = 2 * time.Second

// probePath is a route that release 5f3984c has and 23fff06 lacks. For no volume it does nothing.
const probePath = "/node/v1/rescan"

// probeLimit bounds a call to probePath.
const probeLimit = 10 * time.Second

// Require refuses a command unless every other node has the feature. A node that is down counts with
// what it could do last, since it may return. Witnesses do not count.
func (c *Client) Require(ctx context.Context, feature string) error {
	for _, member := range c.All() {
		if err := c.RequireOf(ctx, member, feature); err != nil {
			return err
		}
	}
	return nil
}

// RequireOfStarted is Require for a feature that concerns only what nodes have done so far. A member that has
// never had a session does not count.
func (c *Client) RequireOfStarted(ctx context.Context, feature string) error {
	for _, member := range c.All() {
		refusal := c.RequireOf(ctx, member, feature)
		if refusal == nil {
			continue
		}
		if last, err := c.db.LastIncarnation(ctx, member.Name); err != nil || last != 0 {
			return errors.Join(refusal, err)
		}
	}
	return nil
}

// RequireOf is Require for a command that concerns one node.
func (c *Client) RequireOf(ctx context.Context, member records.Member, feature string) (err error) {
	has := featuresOf(c.membership.Current(), &member)
	if len(has) == 0 && slices.Contains(api.ImpliedFeatures(), feature) {
		if has, err = c.probeFeatures(ctx, member); err != nil {
			return api.Errorf(api.Unavailable, "node %s did not report whether it has the feature %s: %v",
				member.Name, feature, err).WithHint("start it, or upgrade it")
		}
	}
	return api.RequireFeature(member.Name, has, feature)
}

// PresentWith returns the other nodes that have a session and the feature.
func (c *Client) PresentWith(feature string) []records.Member {
	current := c.membership.Current()
	return slices.DeleteFunc(c.Present(), func(m records.Member) bool {
		return current == nil || !slices.Contains(featuresOf(current, &m), feature)
	})
}

// probeFeatures tells apart the two releases that name no features. Their records look alike.
func (c *Client) probeFeatures(ctx context.Context, member records.Member) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, probeLimit)
	defer cancel()
	switch _, err := Call[int64](ctx, c, member, http.MethodPost, probePath, ""); {
	case errors.Is(err, ErrUnknownCall):
		return nil, nil
	case err != nil:
		return nil, err
	}
	return api.ImpliedFeatures(), nil
}

// featuresOf prefers the session to the record, which is out of date after a node went back a release.
func featuresOf(m *lease.Membership, member *records.Member) []string {
	if session, present := m.View().Nodes[member.Name]; present {
		return session.Features
	}
	return member.Features
}

// RecordFeatures copies each node's features from its session to its member record, until ctx ends.
func (c *Client) RecordFeatures(ctx context.Context, m *lease.Membership) {
	for clock.Sleep(ctx, featurePoll) == nil {
		for _, member := range m.Members() {
			features := featuresOf(m, &member)
			if slices.Equal(features, member.Features) {
				continue
			}
			if err := c.db.SetFeatures(ctx, member.Name, features); err != nil {
				c.log.Debug("a node's features are not recorded yet", "node", member.Name, "error", err)
			}
		}
	}
}
