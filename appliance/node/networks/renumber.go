package networks

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"strings"

	"lunar/appliance/api"
	"lunar/netft"
)

// AddressChange describes how this node's addresses differ from those with which it last reached its
// cluster, and what to do if it no longer does. It returns "" if none is gone, or if that is unknown.
func (f *Fabric) AddressChange(ctx context.Context) string {
	own, err := f.listInterfaces(ctx)
	if err != nil {
		return ""
	}
	gone, added, err := netft.AddressChange(filepath.Join(f.dir, peersFile), own)
	if err != nil || len(gone) == 0 {
		return ""
	}
	return fmt.Sprintf("this node's addresses have changed from %s to %s; if the nodes cannot reach each other, "+
		"configure their old addresses in addition to the new ones (see \"Change addresses\" in cluster.md)",
		strings.Join(toStrings(gone), ", "), cmp.Or(strings.Join(toStrings(added), ", "), "none"))
}

func fallbackRoutes(running *netft.Fabric) (out []api.FallbackRoute) {
	for _, r := range running.FallbackRoutes() {
		out = append(out, api.FallbackRoute{Peer: r.Peer, Interface: r.Interface, Address: r.Address.String()})
	}
	return out
}
