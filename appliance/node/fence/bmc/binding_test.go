package bmc

import "testing"

func TestBinding(t *testing.T) {
	const a, b = "00112233445566778899aabbccddee0a", "00112233445566778899aabbccddee0b"
	known := Binding{UUID: a, Incarnation: 2, BootID: "first"}
	forced := Binding{Incarnation: 2}
	for name, c := range map[string]struct {
		binding Binding
		node    NodeIdentity
		proves  bool
	}{
		"reboot":               {known, NodeIdentity{a, 3, "second"}, true},
		"moved":                {known, NodeIdentity{b, 3, "second"}, false},
		"wrong BMC":            {known, NodeIdentity{b, 2, "first"}, false},
		"late report":          {known, NodeIdentity{b, 1, "older"}, true},
		"lost UUID, same boot": {known, NodeIdentity{"", 3, "first"}, true},
		"lost UUID, reboot":    {known, NodeIdentity{"", 3, "second"}, false},
		"nothing to compare":   {forced, NodeIdentity{a, 3, ""}, false},
		"forced, same boot":    {forced.Observe(NodeIdentity{"", 2, "first"}), NodeIdentity{"", 3, "first"}, true},
	} {
		if err := c.binding.Observe(c.node).Check("n1", c.node.Incarnation); (err == nil) != c.proves {
			t.Errorf("%s: %v", name, err)
		}
	}
}
