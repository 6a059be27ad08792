package web

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// TestPortalsOfASingleNode lets a node listen on all addresses, as a new installation does.
func TestPortalsOfASingleNode(t *testing.T) {
	const address = "192.0.2.10"
	s := newSingleNode(t)
	labtest.Check(t, s.node.Stop())
	t.Cleanup(func() { _, _ = lab.Run(context.Background(), "ip", "link", "del", "front0") })
	_, err := lab.RunInput(s.ctx, "link add front0 type veth peer name front1\n"+
		"link set front0 addrgenmode none\nlink set front1 addrgenmode none\nlink set front0 up\nlink set front1 up\n"+
		"address add "+address+"/24 dev front0\n", "ip", "-batch", "-")
	labtest.Check(t, err)
	config, err := os.ReadFile(s.node.ConfigPath)
	labtest.Check(t, err)
	everywhere := strings.Replace(string(config), `portals = ["127.0.0.1:`, `portals = ["[::]:`, 1)
	labtest.Check(t, os.WriteFile(s.node.ConfigPath, []byte(everywhere), 0o600))
	labtest.Check(t, s.node.Start(s.ctx))
	labtest.Check(t, s.node.Script(s.ctx, "target create --allow "+hostName+" "+target))

	s.browserTab = s.open("http://" + s.address)
	s.signIn("operator", password)
	s.clickButtons("Targets")
	portal := fmt.Sprintf("%s:%d", address, s.node.Ports[0])
	s.awaitText(portal)
	stayLoggedIn(t, portal, target)
	s.clickButtons("Cluster", "Add a node")
	s.awaitText("lunarctl cluster init")
	s.awaitText("lunarctl cluster join " + address + " --token -")
	s.checkNoErrors()
}
