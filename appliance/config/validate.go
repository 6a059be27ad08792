package config

import (
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"net/url"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
)

// The bounds of the numbers, each with its reason.
const (
	maxRings         = 64       // more threads than that gain nothing
	maxQueue         = 1 << 16  // operations; bounds memory and the time to drain
	minBufferPoolMiB = 16       // one 1 MiB buffer for a handful of connections
	maxBufferPoolMiB = 64 << 10 // locked memory
	maxConnections   = 1<<16 - 2
	minDeadline      = time.Second
	maxDeadline      = 5 * time.Minute
	maxRingDepth     = 8192 // the engine refuses more
	minInFlight      = 100 * time.Millisecond
	maxSocketPath    = 107                   // sun_path of unix(7), less its final zero
	maxNodeName      = 63                    // a host name label, RFC 1123
	minPeriod        = 50 * time.Millisecond // shorter periods are not worth their CPU time
	maxPeriod        = time.Minute
	minMissed        = 3   // a dropped datagram must not fail a path
	maxMissed        = 120 // Windows' own limit
)

// keyRule validates one key. Its test returns a problem and a remedy, or "" if the value is valid.
type keyRule struct {
	key  string
	test func(*Config) (problem, remedy string)
}

var keyRules = []keyRule{
	{"state_dir", func(c *Config) (string, string) { return absolutePath(c.StateDir) }},
	{"socket", checkSocket},
	{"node.name", checkNodeName},
	{"log.level", checkLogLevel},
	{"log.format", checkLogFormat},
	{"metrics.listen", checkMetrics},
	{"web.address", checkWebAddress},
	{"web.cert_file", func(c *Config) (string, string) { return optionalPath(c.Web.CertFile) }},
	{"web.key_file", func(c *Config) (string, string) { return checkKeyFile(c.Web.CertFile, c.Web.KeyFile) }},
	{"web.backup_root", func(c *Config) (string, string) { return optionalPath(c.Web.BackupRoot) }},
	{"oidc.issuer", withOIDC(checkIssuer)},
	{"oidc.issuer_ca_file", func(c *Config) (string, string) { return optionalPath(c.OIDC.IssuerCAFile) }},
	{"oidc.client_id", withOIDC(checkClientID)},
	{"oidc.client_secret_file", func(c *Config) (string, string) { return optionalPath(c.OIDC.ClientSecretFile) }},
	{"oidc.console_url", withOIDC(checkConsoleURL)},
	{"oidc.admin_groups", withOIDC(checkGroups)},
	{"alerts.delay", checkAlertDelay},
	{"api.address", checkAPIAddress},
	{"api.cert_file", checkAPICertFile},
	{"api.key_file", func(c *Config) (string, string) { return checkKeyFile(c.API.CertFile, c.API.KeyFile) }},
	{"api.rate_limit", func(c *Config) (string, string) { return intRange(c.API.RateLimit, 1, maxRateLimit) }},
	{"replication.address", checkReplicationAddress},
	{"iscsi.portals", checkPortals},
	{"iscsi.advertise", checkAdvertise},
	{"iscsi.max_connections", func(c *Config) (string, string) { return intRange(c.ISCSI.MaxConnections, 1, maxConnections) }},
	{"iscsi.max_pending", func(c *Config) (string, string) { return intRange(c.ISCSI.MaxPending, 1, maxConnections) }},
	{"iscsi.attachment_nodes", func(c *Config) (string, string) { return intRange(c.ISCSI.AttachmentNodes, 0, 32) }},
	{"engine.rings", func(c *Config) (string, string) { return intRange(c.Engine.Rings, 0, maxRings) }},
	{"engine.in_flight", func(c *Config) (string, string) { return intRange(c.Engine.InFlight, 0, maxRingDepth) }},
	{"engine.queue", func(c *Config) (string, string) { return intRange(c.Engine.Queue, 0, maxQueue) }},
	{"engine.buffer_pool_mib", func(c *Config) (string, string) {
		if c.Engine.BufferPoolMiB == 0 {
			return "", ""
		}
		return intRange(c.Engine.BufferPoolMiB, minBufferPoolMiB, maxBufferPoolMiB)
	}},
	{"engine.read_cache_mib", checkReadCache},
	{"engine.deadline", checkDeadline},
	{"engine.priority", func(c *Config) (string, string) {
		return oneOf(c.Engine.Priority, PriorityAuto, PriorityRaised, PriorityNormal)
	}},
	{"storage.devices", checkDevices},
	{"storage.array_pause", func(c *Config) (string, string) { return durationRange(c.Storage.ArrayPause, 0, time.Hour) }},
	{"fence.devices", checkFenceDevices},
	{"fence.agent_timeout", func(c *Config) (string, string) { return durationRange(c.Fence.AgentTimeout, time.Second, maxDeadline) }},
	{"fence.boot_grace", func(c *Config) (string, string) { return durationRange(c.Fence.BootGrace, 0, time.Hour) }},
	{"fence.in_flight", func(c *Config) (string, string) { return durationRange(c.Fence.InFlight, minInFlight, maxDeadline) }},
	{"fence.watchdog", func(c *Config) (string, string) { return optionalPath(c.Fence.Watchdog) }},
	{"fence.watchdog_timeout", func(c *Config) (string, string) {
		return durationRange(c.Fence.WatchdogTimeout, 2*time.Second, maxDeadline)
	}},
	{"cluster.address", checkClusterAddress},
	{"cluster.profile", checkClusterProfile},
	{"cluster.lease", checkLease},
	{"cluster.rebalance_after", func(c *Config) (string, string) { return durationRange(c.Cluster.RebalanceAfter, 0, 24*time.Hour) }},
	{"cluster.role", func(c *Config) (string, string) { return oneOf(c.Cluster.Role, RoleNode, RoleWitness) }},
	{"cluster.endpoints", checkEndpoints},
	{"cluster.ca_file", func(c *Config) (string, string) { return optionalPath(c.Cluster.CAFile) }},
	{"cluster.cert_file", func(c *Config) (string, string) { return optionalPath(c.Cluster.CertFile) }},
	{"cluster.key_file", func(c *Config) (string, string) {
		return checkKeyFile(c.Cluster.CertFile, c.Cluster.KeyFile)
	}},
	{"network.profile", func(c *Config) (string, string) { return oneOf(c.Network.Profile, ProfileDefault, ProfileFast) }},
	{"network.period", checkPeriod},
	{"network.missed", checkMissed},
	{"network.port", func(c *Config) (string, string) { return intRange(c.Network.Port, 1, 1<<16-1) }},
	{"namespace.mount", checkNamespaceMount},
	{"network.bpf", func(c *Config) (string, string) { return oneOf(c.Network.BPF, BPFAuto, BPFOff) }},
	{"trace.bpf", func(c *Config) (string, string) { return oneOf(c.Trace.BPF, BPFAuto, BPFOff) }},
}

// Validate returns the first rule that is broken, or nil. The error's File and Line are not set.
func (c *Config) Validate() *Error {
	for _, rule := range keyRules {
		if problem, remedy := rule.test(c); problem != "" {
			return &Error{Key: rule.key, Problem: problem, Remedy: remedy}
		}
	}
	return nil
}

// checkNamespaceMount requires a dedicated folder, because the mount hides its content.
func checkNamespaceMount(c *Config) (string, string) {
	m := c.Namespace.Mount
	if m == "" || m == NamespaceAuto {
		return "", ""
	}
	if !filepath.IsAbs(m) || filepath.Clean(m) != m || m == "/" || strings.ContainsAny(m, "\x00,") {
		return fmt.Sprintf("%q is not a valid folder for exposing the volumes", m),
			"specify an absolute path such as " + NamespacePath + ", or leave it empty to disable this"
	}
	return "", ""
}

func durationRange(d Duration, low, high time.Duration) (string, string) {
	if v := time.Duration(d); v >= low && v <= high {
		return "", ""
	}
	return fmt.Sprintf("%v is out of range", time.Duration(d)), fmt.Sprintf("specify a duration from %v to %v",
		low, high)
}

func checkClusterProfile(c *Config) (string, string) {
	shortest := RelaxedFactor * time.Duration(Default().Cluster.Lease)
	if c.Cluster.Profile == ProfileRelaxed && time.Duration(c.Cluster.Lease) < shortest {
		return "an election would outlast the lease", fmt.Sprintf("set cluster.lease to at least %v", shortest)
	}
	return oneOf(c.Cluster.Profile, ProfileDefault, ProfileFast, ProfileRelaxed)
}

func checkLease(c *Config) (string, string) {
	d := time.Duration(c.Cluster.Lease)
	if d%time.Second != 0 {
		return fmt.Sprintf("%v is not in whole seconds", d), "write it as 2s"
	}
	return durationRange(c.Cluster.Lease, time.Second, time.Minute)
}

func checkPeriod(c *Config) (string, string) {
	if c.Network.Period == 0 {
		return "", ""
	}
	return durationRange(c.Network.Period, minPeriod, maxPeriod)
}

func checkMissed(c *Config) (string, string) {
	if c.Network.Missed == 0 {
		return "", ""
	}
	return intRange(c.Network.Missed, minMissed, maxMissed)
}

func checkDevices(c *Config) (string, string) {
	for _, pattern := range c.Storage.Devices {
		if _, err := path.Match(pattern, "/"); err != nil || !strings.HasPrefix(pattern, "/") {
			return fmt.Sprintf("%q is not a pattern of device paths", pattern), "write it as /dev/mapper/lun*"
		}
	}
	return "", ""
}

func intRange(v, low, high int) (string, string) {
	if v >= low && v <= high {
		return "", ""
	}
	return fmt.Sprintf("%d is out of range", v), fmt.Sprintf("specify a number from %d to %d", low, high)
}

func absolutePath(path string) (string, string) {
	if filepath.IsAbs(path) && !strings.ContainsRune(path, 0) {
		return "", ""
	}
	return fmt.Sprintf("%q is not an absolute path", path), "begin it with /"
}

func optionalPath(path string) (string, string) {
	if path == "" {
		return "", ""
	}
	return absolutePath(path)
}

func checkSocket(c *Config) (string, string) {
	if len(c.Socket) > maxSocketPath {
		return fmt.Sprintf("the path has %d bytes", len(c.Socket)), fmt.Sprintf(
			"a unix socket path is limited to %d bytes", maxSocketPath)
	}
	return absolutePath(c.Socket)
}

func checkNodeName(c *Config) (string, string) {
	ok := func(r rune) bool {
		return r == '-' || r == '.' || r == '_' || r >= '0' && r <= '9' || r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z'
	}
	n := c.Node.Name
	if n != "" && len(n) <= maxNodeName && !strings.ContainsFunc(n, func(r rune) bool { return !ok(r) }) {
		return "", ""
	}
	return fmt.Sprintf("%q is not a node name", n), fmt.Sprintf("use 1 to %d letters, digits, '-', '_' and '.'", maxNodeName)
}

func checkLogLevel(c *Config) (string, string) {
	if slices.Contains([]string{"debug", "info", "warn", "error"}, c.Log.Level) {
		return "", ""
	}
	return fmt.Sprintf("unknown level %q", c.Log.Level), "use debug, info, warn or error"
}

// SlogLevel returns the level for log/slog. The Config must be valid.
func (l Log) SlogLevel() slog.Level {
	var level slog.Level
	if err := level.UnmarshalText([]byte(l.Level)); err != nil {
		return slog.LevelInfo
	}
	return level
}

func checkLogFormat(c *Config) (string, string) {
	if c.Log.Format == "text" || c.Log.Format == "json" {
		return "", ""
	}
	return fmt.Sprintf("unknown format %q", c.Log.Format), "use text or json"
}

func checkMetrics(c *Config) (string, string) {
	if c.Metrics.Listen == "" {
		return "", ""
	}
	return checkHostPort(c.Metrics.Listen)
}

func checkPortals(c *Config) (string, string) {
	if len(c.ISCSI.Portals) == 0 {
		return "no portal", `specify at least one, such as "[::]:3260"`
	}
	for i, p := range c.ISCSI.Portals {
		if problem, remedy := checkHostPort(p); problem != "" {
			return problem, remedy
		}
		if slices.Contains(c.ISCSI.Portals[:i], p) {
			return fmt.Sprintf("%q is listed twice", p), "remove one"
		}
	}
	return "", ""
}

func checkAdvertise(c *Config) (string, string) {
	if n := len(c.ISCSI.Advertise); n > 1 && n != len(c.ISCSI.Portals) {
		return fmt.Sprintf("%d addresses for %d portals", n, len(c.ISCSI.Portals)),
			"specify one address for all portals, or one for each"
	}
	for _, a := range c.ISCSI.Advertise {
		if problem, remedy := checkHostPort(a); problem != "" {
			return problem, remedy
		}
		host, _, _ := net.SplitHostPort(a)
		if ip := net.ParseIP(host); host == "" || ip != nil && ip.IsUnspecified() {
			return fmt.Sprintf("%q is not an address that initiators can connect to", a),
				"specify the external address, such as \"203.0.113.7:3260\""
		}
	}
	return "", ""
}

// Advertised returns the address that discovery reports for a portal, or "" for its own address.
func (i *ISCSI) Advertised(portal int) string {
	switch n := len(i.Advertise); {
	case n == 1:
		return i.Advertise[0]
	case portal < n:
		return i.Advertise[portal]
	}
	return ""
}

func checkHostPort(s string) (string, string) {
	const remedy = `write it as ADDRESS:PORT, such as "192.0.2.1:3260" or "[::]:3260"`
	host, port, err := net.SplitHostPort(s)
	if err != nil {
		return fmt.Sprintf("%q is not an address with a port", s), remedy
	}
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || (n == 0 && port != "0") {
		return fmt.Sprintf("%q has no valid port", s), remedy
	}
	if i := strings.IndexByte(host, '%'); i >= 0 {
		host = host[:i]
	}
	if host != "" && host != "localhost" && net.ParseIP(host) == nil {
		return fmt.Sprintf("%q has no valid IP address", s), remedy
	}
	return "", ""
}

func checkDeadline(c *Config) (string, string) {
	d := time.Duration(c.Engine.Deadline)
	if d >= minDeadline && d <= maxDeadline {
		return "", ""
	}
	return fmt.Sprintf("%v is out of range", d), fmt.Sprintf("specify a duration from %v to %v",
		minDeadline, maxDeadline)
}

func oneOf(v string, allowed ...string) (string, string) {
	if slices.Contains(allowed, v) {
		return "", ""
	}
	return fmt.Sprintf("%q is not known", v), "use " + strings.Join(allowed, " or ")
}

// checkClusterAddress requires a unicast address that other nodes can reach.
func checkClusterAddress(c *Config) (string, string) {
	if c.Cluster.Address == "" {
		return "", ""
	}
	const remedy = `specify one IP address of this machine, without a port, such as "192.0.2.1"`
	ip, err := netip.ParseAddr(c.Cluster.Address)
	switch {
	case err != nil:
		return fmt.Sprintf("%q is not an IP address", c.Cluster.Address), remedy
	case ip.Zone() != "" || ip.IsUnspecified() || ip.IsMulticast() || ip.Is4In6():
		return fmt.Sprintf("%s is not an address at which other nodes can reach this node", ip), remedy
	}
	return "", ""
}

func checkEndpoints(c *Config) (string, string) {
	for _, e := range c.Cluster.Endpoints {
		u, err := url.Parse(e)
		if err != nil || u.Host == "" || (u.Scheme != "http" && u.Scheme != "https") {
			return fmt.Sprintf("%q is not a valid etcd URL", e), `write it as "https://192.0.2.1:2379"`
		}
	}
	return "", ""
}

func checkKeyFile(certFile, keyFile string) (string, string) {
	if (certFile == "") != (keyFile == "") {
		return "cert_file and key_file must be set together", "set both or neither"
	}
	return optionalPath(keyFile)
}
