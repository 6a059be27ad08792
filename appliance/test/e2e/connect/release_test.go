package connect

import (
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// A node of 0.7 would not use a stored device, and has no machine agent.
func TestBesideAnOlderNode(t *testing.T) {
	ctx, l := openLab(t)
	c, err := l.Cluster(ctx, lab.ClusterConfig{Nodes: 2, FirstBin: labtest.ReleaseDir(ctx, t, l, "612151b")})
	labtest.Check(t, err)
	client, address := c.Nodes[1].API, c.Network.Address(254).String()
	_, err = client.SetFenceDevice(ctx, "n2", api.SetFenceDevice{
		Type: api.FenceIPMI, Address: address, User: "admin", Password: "password", Force: true,
	})
	apitest.WantRefusal(t, err, api.Refused, "node n1", api.FeatureFenceDevices)
	_, err = client.ConnectSAN(ctx, "n1", "array1", false, api.ConnectSAN{Portals: []string{address}})
	apitest.WantRefusal(t, err, api.Refused, "node n1", "upgrade")
}
