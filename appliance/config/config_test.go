package config

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/pelletier/go-toml/v2"
)

func TestDefaultIsValid(t *testing.T) {
	c := Default()
	if err := c.Validate(); err != nil {
		t.Fatal(err)
	}
	if c.StateDir != "/var/lib/lunar" || c.Socket != "/run/lunar/lunard.sock" || c.Metrics.Listen != "127.0.0.1:9469" {
		t.Fatalf("defaults differ from the contract: %+v", c)
	}
	if !reflect.DeepEqual(c.ISCSI.Portals, []string{"[::]:3260"}) {
		t.Fatalf("portals: %v", c.ISCSI.Portals)
	}
}

func TestParseAllKeys(t *testing.T) {
	c, err := Parse("f", []byte(full))
	if err != nil {
		t.Fatal(err)
	}
	want := Config{
		StateDir: "/s", Socket: "/r/l.sock", Node: Node{"n1"}, Log: Log{"debug", "json"},
		ISCSI:   ISCSI{[]string{"192.0.2.1:3260", "[fe80::1%eth0]:3260"}, 10, 5, 2, []string{"203.0.113.7:3260"}},
		Engine:  Engine{2, 64, 128, 64, -1, Duration(5 * time.Second), "normal"},
		Storage: Storage{[]string{"/dev/mapper/lun*"}, true, Duration(5 * time.Minute)},
		Fence:   Fence{[]string{"/usr/sbin/fence", "-x"}, nil, Duration(9 * time.Second), Duration(90 * time.Second), Duration(2 * time.Second), "/dev/watchdog", Duration(20 * time.Second)},
		Cluster: Cluster{"192.0.2.1", "fast", Duration(5 * time.Second), "witness", []string{"https://192.0.2.2:2379"}, "/ca", "/cert", "/key", Default().Cluster.RebalanceAfter},
		Network: Network{"fast", Duration(50 * time.Millisecond), 4, 3344, "off"},
		Trace:   Trace{false, "off"},
		API:     API{"", "/ac", "/ak", 7},

		Namespace: Namespace{"/n"}, Web: Web{"[::]:9443", "/wc", "/wk", "/wb"},
		Replication: Replication{Address: "192.0.2.1:1"},
		OIDC:        OIDC{"https://id.example", "/ic", "lunar", "/is", "https://n1:9443", []string{"s"}, true, "roles", []string{"a"}, []string{"r"}},
		Alerts:      Alerts{Duration(time.Minute)},
	}
	if !reflect.DeepEqual(c, want) {
		t.Fatalf("got %+v\nwant %+v", c, want)
	}
}

const full = `state_dir = "/s"
storage.devices = ["/dev/mapper/lun*"]
storage.shared_kernel = true
storage.array_pause = "5m"
fence.agent = ["/usr/sbin/fence", "-x"]
fence.agent_timeout = "9s"
fence.boot_grace = "90s"
fence.in_flight = "2s"
fence.watchdog = "/dev/watchdog"
fence.watchdog_timeout = "20s"
socket = "/r/l.sock"
node.name = "n1"
[log]
level = "debug"
format = "json"
[replication]
address = "192.0.2.1:1"
[metrics]
listen = ""
[iscsi]
portals = ["192.0.2.1:3260", "[fe80::1%eth0]:3260"]
max_connections = 10
max_pending = 5
attachment_nodes = 2
advertise = ["203.0.113.7:3260"]
[engine]
rings = 2
in_flight = 64
queue = 128
buffer_pool_mib = 64
read_cache_mib = -1
deadline = "5s"
priority = "normal"
[cluster]
address = "192.0.2.1"
profile = "fast"
lease = "5s"
role = "witness"
endpoints = ["https://192.0.2.2:2379"]
ca_file = "/ca"
cert_file = "/cert"
key_file = "/key"
[network]
profile = "fast"
period = "50ms"
missed = 4
port = 3344
bpf = "off"
[trace]
commands = false
bpf = "off"
[namespace]
mount = "/n"
[api]
address = ""
cert_file = "/ac"
key_file = "/ak"
rate_limit = 7
[web]
address = "[::]:9443"
cert_file = "/wc"
key_file = "/wk"
backup_root = "/wb"
[oidc]
issuer = "https://id.example"
issuer_ca_file = "/ic"
client_id = "lunar"
client_secret_file = "/is"
console_url = "https://n1:9443"
scopes = ["s"]
only_scopes = true
groups_claim = "roles"
admin_groups = ["a"]
read_only_groups = ["r"]
[alerts]
delay = "1m"
`

func TestWebTLS(t *testing.T) {
	for address, loopback := range map[string]bool{
		"127.0.0.1:1": true, "127.9.0.1:1": true, "localhost:1": true, "[::1]:1": true, "": false, ":1": false, "[::]:1": false, "0.0.0.0:1": false, "192.0.2.1:1": false,
	} {
		w := Web{Address: address}
		if w.Loopback() != loopback || w.TLS() == loopback {
			t.Errorf("%q: loopback %t, TLS %t", address, w.Loopback(), w.TLS())
		}
		if w.CertFile = "/c"; !w.TLS() {
			t.Errorf("%q: no TLS with a certificate", address)
		}
	}
}

func TestNamespaceMount(t *testing.T) {
	for text, want := range map[string]string{
		"": NamespacePath, "state_dir = \"/elsewhere\"": "", "cluster.role = \"witness\"": "",
		"namespace.mount = \"\"": "", "state_dir = \"/elsewhere\"\nnamespace.mount = \"/n\"": "/n",
	} {
		c, err := Parse("f", []byte(text))
		if err != nil {
			t.Fatal(err)
		}
		if got := c.NamespaceMount(); got != want {
			t.Errorf("%q: %q, want %q", text, got, want)
		}
	}
}

func TestHeartbeats(t *testing.T) {
	for text, want := range map[string][2]any{
		"": {time.Second, 10}, "profile = \"fast\"": {100 * time.Millisecond, 5},
		"period = \"2s\"": {2 * time.Second, 10}, "profile = \"fast\"\nmissed = 7": {100 * time.Millisecond, 7},
	} {
		c, err := Parse("f", []byte("[network]\n"+text))
		if err != nil {
			t.Fatal(err)
		}
		if period, missed := c.Network.Heartbeats(); period != want[0] || missed != want[1] {
			t.Errorf("%q: %v × %d, want %v", text, period, missed, want)
		}
	}
}

func TestParseErrors(t *testing.T) {
	tests := []struct {
		name, text, key string
		line            int
		says            string
	}{
		{"unknown key", "\n[iscsi]\nprotals = []\n", "iscsi.protals", 3, "unknown key"},
		{"unknown table", "[iscis]\nportals = []\n", "iscis", 1, "unknown key"},
		{"syntax", "socket = \"/a\"\n[log\n", "", 2, "cannot be parsed"},
		{"wrong type", "\n\nsocket = 3\n", "socket", 3, `write a string in quotes, such as socket = "…"`},
		{"duration", "[engine]\ndeadline = \"soon\"\n", "engine.deadline", 2, "not a duration"},
		{"binary", "socket = \"/a\"\n\x00\x01", "", 2, "damaged"},
		{"priority", "[engine]\npriority = \"high\"\n", "engine.priority", 2, "high"},
		{"small cache", "[engine]\nread_cache_mib = 15\n", "engine.read_cache_mib", 2, "out of range"},
		{"large cache", "[engine]\nread_cache_mib = 1048577\n", "engine.read_cache_mib", 2, "out of range"},
		{"negative cache", "[engine]\nread_cache_mib = -2\n", "engine.read_cache_mib", 2, "out of range"},
		{"range", "[engine]\nrings = 1\nqueue = -1\n", "engine.queue", 3, "out of range"},
		{"dotted", "node.name = \"a b\"\n", "node.name", 1, "not a node name"},
		{"relative", "state_dir = \"lunar\"\n", "state_dir", 1, "not an absolute path"},
		{"long socket", "socket = \"/" + strings.Repeat("s", 120) + "\"\n", "socket", 1, "121 bytes"},
		{"level", "[log]\nlevel = \"loud\"\n", "log.level", 2, "unknown level"},
		{"format", "[log]\nformat = \"xml\"\n", "log.format", 2, "unknown format"},
		{"no portal", "[iscsi]\nportals = []\n", "iscsi.portals", 2, "no portal"},
		{"portal twice", "[iscsi]\nportals = [\"[::]:1\", \"[::]:1\"]\n", "iscsi.portals", 2, "twice"},
		{"portal without port", "[iscsi]\nportals = [\"192.0.2.1\"]\n", "iscsi.portals", 2, "not an address"},
		{"portal port", "[iscsi]\nportals = [\"192.0.2.1:66000\"]\n", "iscsi.portals", 2, "no valid port"},
		{"portal host", "[iscsi]\nportals = [\"nas:3260\"]\n", "iscsi.portals", 2, "no valid IP"},
		{"advertised wildcard", "[iscsi]\nadvertise = [\"[::]:3260\"]\n", "iscsi.advertise", 2, "external address"},
		{"advertised twice", "[iscsi]\nadvertise = [\"192.0.2.1:1\", \"192.0.2.1:2\"]\n", "iscsi.advertise", 2, "one for each"},
		{"deadline", "[engine]\ndeadline = \"1ms\"\n", "engine.deadline", 2, "out of range"},
		{"endpoint", "[cluster]\nendpoints = [\"10.0.0.1:2379\"]\n", "cluster.endpoints", 2, "not a valid etcd URL"},
		{"cluster address", "[cluster]\naddress = \"192.0.2.1:2379\"\n", "cluster.address", 2, "not an IP address"},
		{"cluster address of all", "[cluster]\naddress = \"::\"\n", "cluster.address", 2, "can reach"},
		{"link-local address", "[cluster]\naddress = \"fe80::1%eth0\"\n", "cluster.address", 2, "can reach"},
		{"profile", "[cluster]\nprofile = \"slow\"\n", "cluster.profile", 2, "default or fast"},
		{"role", "[cluster]\nrole = \"voter\"\n", "cluster.role", 2, "node or witness"},
		{"relaxed profile", "[cluster]\nprofile = \"relaxed\"\nlease = \"9s\"\n", "cluster.profile", 2, "at least 10s"},
		{"heartbeat profile", "[network]\nprofile = \"slow\"\n", "network.profile", 2, "default or fast"},
		{"heartbeat period", "[network]\nperiod = \"1ms\"\n", "network.period", 2, "from 50ms to 1m0s"},
		{"heartbeats missed", "[network]\nmissed = 2\n", "network.missed", 2, "from 3 to 120"},
		{"heartbeat port", "[network]\nport = 0\n", "network.port", 2, "from 1 to 65535"},
		{"namespace", "[namespace]\nmount = \"/\"\n", "namespace.mount", 2, "not a valid folder"},
		{"relative namespace", "[namespace]\nmount = \"cs\"\n", "namespace.mount", 2, "not a valid folder"},
		{"bpf", "[network]\nbpf = \"on\"\n", "network.bpf", 2, "auto or off"},
		{"plain issuer", "[oidc]\nissuer = \"http://id.example\"\n", "oidc.issuer", 2, "HTTPS"},
		{"no group", "[oidc]\nadmin_groups = []\nissuer = \"https://i\"\nclient_id = \"c\"\nconsole_url = \"https://n\"\n", "oidc.admin_groups", 2, "group"},
		{"api address", "[api]\naddress = \"9443\"\n", "api.address", 2, "ADDRESS:PORT"},
		{"api on a witness", "[api]\naddress = \":9443\"\n[cluster]\nrole = \"witness\"\n", "api.address", 2, "other nodes"},
		{"web address", "[web]\naddress = \"9443\"\n", "web.address", 2, "ADDRESS:PORT"},
		{"web cert without key", "[web]\ncert_file = \"/c\"\n", "web.key_file", 0, "must be set together"},
		{"cert without key", "[cluster]\ncert_file = \"/c\"\n", "cluster.key_file", 0, "must be set together"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			_, err := Parse("lunard.toml", []byte(tt.text))
			var e *Error
			if !errors.As(err, &e) {
				t.Fatalf("error %v", err)
			}
			if e.File != "lunard.toml" || e.Key != tt.key || e.Line != tt.line || !strings.Contains(e.Error(), tt.says) || e.Remedy == "" {
				t.Fatalf("got %+v: %v", *e, e)
			}
		})
	}
}

func TestLoad(t *testing.T) {
	dir := t.TempDir()
	missing := filepath.Join(dir, "missing.toml")
	if _, err := Load(missing, true); err != nil {
		t.Fatalf("optional and missing: %v", err)
	}
	if _, err := Load(missing, false); !errors.Is(err, os.ErrNotExist) {
		t.Fatalf("required and missing: %v", err)
	}
	if _, err := Load(dir, true); err == nil || !strings.Contains(err.Error(), "regular file") {
		t.Fatalf("directory: %v", err)
	}
	large := filepath.Join(dir, "large")
	if err := os.WriteFile(large, make([]byte, maxFileBytes+1), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Load(large, false); err == nil || !strings.Contains(err.Error(), "larger") {
		t.Fatalf("large: %v", err)
	}
	good := filepath.Join(dir, "good.toml")
	if err := os.WriteFile(good, []byte(full), 0o600); err != nil {
		t.Fatal(err)
	}
	if c, err := Load(good, false); err != nil || c.Node.Name != "n1" {
		t.Fatalf("good: %+v, %v", c, err)
	}
}

func FuzzParse(f *testing.F) {
	f.Add([]byte(full))
	f.Add([]byte("[iscsi]\nportals = [\"[::]:1\", \"[::]:1\"]\n"))
	f.Add([]byte("node = { name = \"\" }\n[[log]]\n"))
	f.Add([]byte("a.b.c = 1\n\"iscsi\".portals = [1979-05-27]\n"))
	f.Fuzz(func(t *testing.T, data []byte) {
		c, err := Parse("f", data)
		if err == nil {
			if bad := c.Validate(); bad != nil {
				t.Fatalf("accepted but invalid: %v", bad)
			}
			return
		}
		var e *Error
		if !errors.As(err, &e) || e.Remedy == "" || e.Line < 0 || e.Line > 1+strings.Count(string(data), "\n")+strings.Count(string(data), "\r") {
			t.Fatalf("error %#v", err)
		}
	})
}

// TestPackagedFile checks that the packaged lunard.toml shows the true defaults.
func TestPackagedFile(t *testing.T) {
	const file = "../../systemd/deb/lunard.toml"
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if got, err := Parse(file, text); err != nil || !reflect.DeepEqual(got, Default()) {
		t.Errorf("as installed: %v", err)
	}
	key := regexp.MustCompile(`(?m)^#([a-z_]+ = )`)
	got, err := Parse(file, key.ReplaceAll(text, []byte("$1")))
	if err != nil {
		t.Fatal(err)
	}
	want := Default()
	want.Node.Name = "node1" // an example: the default is the machine's
	shown, err := toml.Marshal(got)
	if err != nil {
		t.Fatal(err)
	}
	defaults, err := toml.Marshal(want)
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(bytes.ReplaceAll(shown, []byte(" = []"), nil), bytes.ReplaceAll(defaults, []byte(" = []"), nil)) {
		t.Errorf("with each key:\n%s\nwant\n%s", shown, defaults)
	}
	for line := range strings.Lines(string(defaults)) {
		if name, _, found := strings.Cut(strings.TrimSpace(line), " = "); found && !bytes.Contains(text, []byte("#"+name+" = ")) {
			t.Errorf("the file does not show %s", name)
		}
	}
}

// TestPoolFor checks that small machines lock little memory, and that large machines get more.
func TestPoolFor(t *testing.T) {
	for _, c := range []struct{ rings, memory, pool, zeroCopy int }{
		{1, 0, 32, 32}, {1, 200, 32, 32}, {1, 512, 64, 64}, {1, 740, 92, 92}, {1, 1024, 128, 128}, {1, 2048, 256, 128},
		{1, 1 << 20, 256, 128}, {8, 1 << 16, 512, 1024}, {64, 1 << 20, 1024, 8192}, {64, 1024, 128, 128},
	} {
		memory := uint64(c.memory) << 20
		pool := new(Engine).PoolMiB(c.rings, memory)
		if zeroCopy := ZeroCopyMiB(c.rings, memory); pool != c.pool || zeroCopy != c.zeroCopy {
			t.Errorf("a pool of %d MiB and %d MiB of zero-copy pages, want %+v", pool, zeroCopy, c)
		}
	}
	if got := (&Engine{BufferPoolMiB: 16}).PoolMiB(64, 1<<40); got != 16 {
		t.Errorf("16 MiB are set, and the pool has %d", got)
	}
}
