package lab

import (
	"context"
	"fmt"

	"lunar/appliance/api"
)

// Pair makes two clusters sites of each other, with the same rules at both. Each gets its name at the other.
func Pair(ctx context.Context, a *Cluster, aName string, b *Cluster, bName string, rules api.SiteRules) error {
	token, err := b.Nodes[0].API.CreateSiteToken(ctx, api.CreateSiteToken{Name: aName, SiteRules: rules})
	if err != nil {
		return fmt.Errorf("site token: %w", err)
	}
	_, err = a.Nodes[0].API.PairSite(ctx, api.PairSite{Name: bName, Token: token.Token, SiteRules: rules})
	if err != nil {
		return fmt.Errorf("site pair: %w", err)
	}
	return nil
}

// ReplicateTo follows the manual: it pairs the node, as south, with north, and replicates a volume as vms.
func (n *Lunard) ReplicateTo(ctx context.Context, north *Lunard, volume string) error {
	const folder = ClusterVolume + "/south"
	client := api.NewClient(north.Socket)
	defer client.Close()
	token, err := client.CreateSiteToken(ctx,
		api.CreateSiteToken{Name: "south", SiteRules: api.SiteRules{Allow: []string{folder}}})
	if err != nil {
		return err
	}
	return n.Script(ctx, "site pair north --token "+token.Token,
		"replica create vms "+volume+" --site north --to "+folder, "replica run vms")
}
