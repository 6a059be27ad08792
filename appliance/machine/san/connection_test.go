package san

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/internal/limittest"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func connection(name string, portals ...string) Connection {
	return Connection{name, api.ConnectSAN{Protocol: api.SANISCSI, Portals: portals}}
}

func TestPastedPortals(t *testing.T) {
	c, err := connection("a", "\ufeff192.0.2.1 ,\u00a0Array.example:03261\r\n",
		"2001:DB8::1 [2001:db8::2]").Normalized()
	want := []string{"192.0.2.1:3260", "array.example:3261", "[2001:db8::1]:3260", "[2001:db8::2]:3260"}
	if err != nil || !slices.Equal(c.Portals, want) {
		t.Fatal(c.Portals, err)
	}
}

func TestBadConnections(t *testing.T) {
	for want, change := range map[string]func(*Connection){
		"letters, digits":    func(c *Connection) { c.Name = "my array" },
		"setting san":        func(c *Connection) { c.Name = bootName },
		"neither iscsi":      func(c *Connection) { c.Protocol = "fc" },
		"only for iSCSI":     func(c *Connection) { c.Protocol = api.SANNVMeTCP },
		"neither an IP":      func(c *Connection) { c.Portals = []string{"192.0.2.256"} },
		"invalid port":       func(c *Connection) { c.Portals = []string{"192.0.2.1:0"} },
		"listed twice":       func(c *Connection) { c.Portals = []string{"192.0.2.1", "192.0.2.1:3260"} },
		"not an IQN":         func(c *Connection) { c.Target = "iqn.a/0" },
		"ends with a space":  func(c *Connection) { c.CHAP.Secret += " " },
		"U+000A":             func(c *Connection) { c.CHAP.User = "two\nlines" },
		"both a user":        func(c *Connection) { c.CHAP.Secret = "" },
		"different secrets":  func(c *Connection) { c.CHAP.MutualUser, c.CHAP.MutualSecret = "m", c.CHAP.Secret },
		"more than 255 byte": func(c *Connection) { c.CHAP.Secret = strings.Repeat("x", 256) },
	} {
		c := connection("a", "192.0.2.1")
		c.CHAP = api.SANCredentials{User: "u", Secret: "s"}
		change(&c)
		_, err := c.Normalized()
		apitest.WantRefusal(t, err, api.Invalid, want)
	}
}

func TestLimitsOfConnections(t *testing.T) {
	limittest.Max(t, maxPortals, "1 to 16 portals", func(n int) error {
		_, err := connection("a", limittest.Names("host", n, 8)...).Normalized()
		return err
	})
	m, _ := simulatedMachine(t, 1)
	limittest.Fill(t, maxConnections, "at most 16", func(i int) error {
		name := limittest.Name("a", i, 4)
		return m.connect(t.Context(), Change{Connection: connection(name, name+":3260")})
	})
	limittest.Max(t, maxTargets, "more than 64 targets", func(n int) error {
		_, err := parseDiscoveryLog(discoveryLog(limittest.Names("nqn.", n, 8)...), "p", "192.0.2.1:8009", "")
		return err
	})
}

func discoveryLog(names ...string) string {
	const record = `{"trtype":"tcp","subtype":"nvme subsystem","traddr":"192.0.2.1","trsvcid":"4420","subnqn":"`
	return `{"records":[` + record + strings.Join(names, `"},`+record) + `"}]}`
}

func FuzzConnection(f *testing.F) {
	f.Add("a", "192.0.2.1, [2001:db8::1]:7", "iqn.a", "secret")
	f.Fuzz(func(t *testing.T, name, portals, target, secret string) {
		c := connection(name, portals)
		c.Target = target
		c.CHAP = api.SANCredentials{User: "u", Secret: secret}
		c, err := c.Normalized()
		if err != nil {
			return
		}
		again, err := c.Normalized()
		if err != nil || !reflect.DeepEqual(c, again) || strings.ContainsAny(c.CHAP.Secret, "\n\x00") ||
			strings.ContainsAny(c.Name+c.Target+strings.Join(c.Portals, ""), "/*, \n") {
			t.Fatal(c, again, err)
		}
	})
}

func FuzzDiscoveryAnswers(f *testing.F) {
	f.Add(discoveryLog("nqn.a", "nqn/b"))
	f.Add("TargetName=iqn.a\x00TargetAddress=192.0.2.1:3260,1\x00TargetName=iqn/b\x00")
	f.Fuzz(func(t *testing.T, text string) {
		o, _ := parseDiscoveryLog(text, "p", "192.0.2.1:4420", "")
		for _, e := range append(parseTargets(text), o.endpoints...) {
			if e.target == "" || strings.ContainsAny(e.target+e.portal+e.route, "/*, \n") {
				t.Fatal(e)
			}
		}
	})
}
