package peers

import (
	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
)

// Members returns the other members as last known, including witnesses and nodes that are down. It needs no quorum.
func (c *Client) Members() (others []records.Member) {
	if m := c.deps.Membership.Current(); m != nil && m.Shared {
		for _, member := range m.Members() {
			if member.Name != c.deps.Node {
				others = append(others, member)
			}
		}
	}
	return others
}

// Member returns the one of Members with that name.
func (c *Client) Member(name string) (records.Member, error) {
	for _, member := range c.Members() {
		if member.Name == name {
			return member, nil
		}
	}
	return records.Member{}, api.Errorf(api.NotFound, "there is no node %.100q", name).
		WithHint("`lunarctl node list` shows the nodes")
}
