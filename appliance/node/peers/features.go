package peers

import (
	"context"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/lease"
	"lunar/internal/clock"
)

// featurePoll is the interval at which the members' records follow their sessions.
const featurePoll = 2 * time.Second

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

// RequireOf is Require for a command that concerns one node.
func (c *Client) RequireOf(_ context.Context, member records.Member, feature string) error {
	return api.RequireFeature(member.Name, c.deps.Membership.Current().FeaturesOf(&member), feature)
}

// RecordFeatures copies each node's features from its session to its member record, until ctx ends.
func (c *Client) RecordFeatures(ctx context.Context, m *lease.Membership) {
	for clock.Sleep(ctx, featurePoll) == nil {
		for _, member := range m.Members() {
			features := m.FeaturesOf(&member)
			if slices.Equal(features, member.Features) {
				continue
			}
			if err := c.deps.DB.SetFeatures(ctx, member.Name, features); err != nil {
				c.deps.Log.Debug("a node's features are not recorded yet", "node", member.Name, "error", err)
			}
		}
	}
}
