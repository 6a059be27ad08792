package main

import (
	"context"
	"slices"

	"lunar/appliance/api"
)

// A list that lacks a part of the cluster says so on standard error. With --json that carries only errors.

// lacksVolumes warns if a list of all volumes' objects leaves volumes out, and reports whether it does.
func (c *cli) lacksVolumes(ctx context.Context, what string) (lacks bool) {
	if c.json {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, spaceLimit)
	defer cancel()
	volumes, err := c.client.Volumes(ctx)
	for i := range volumes {
		if v := &volumes[i]; v.State == api.StateAbsent {
			c.notice("the %s of %s are missing, because this node cannot use the volume: lunarctl volume show %[2]s",
				what, v.Name)
			lacks = true
		}
	}
	return lacks || err == nil && len(volumes) == 0 && c.isWitness(ctx)
}

// isWitness warns if a list is empty because the node is a witness, and reports whether it is.
func (c *cli) isWitness(ctx context.Context) bool {
	if c.json {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, spaceLimit)
	defer cancel()
	s, _ := c.client.Cluster(ctx) // it only adds to the output
	is := slices.ContainsFunc(s.Nodes, func(n api.Node) bool { return n.Name == s.Node && n.Role == "witness" })
	if is {
		c.notice("%s is a witness, and has no information about volumes, images or targets; ask another node", s.Node)
	}
	return is
}
