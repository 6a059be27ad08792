package config

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"time"

	"github.com/pelletier/go-toml/v2"

	"lunar/appliance/internal/textfile"
	"lunar/internal/values"
)

// DefaultPath is where lunard looks when no --config is given; that file may be missing.
const DefaultPath = "/etc/lunar/lunard.toml"

// maxFileBytes bounds a configuration file: a larger one is a mistake, such as a disk image.
const maxFileBytes = 1 << 20

// Config is a node's whole configuration. The zero value is not valid: start from Default.
//
// The comment of each key's field, here and in the tables' types, is the key's entry in
// docs/reference/configuration.md, to which its links are relative. Run `make reference` after a change.
type Config struct {
	// Directory, with mode 0700, for the cluster database, keys and mount points.
	StateDir string `toml:"state_dir"`
	// Control socket, at most 107 bytes. lunarctl uses `--socket` or `LUNAR_SOCKET`.
	Socket string `toml:"socket"`

	Node    Node    `toml:"node"`
	Log     Log     `toml:"log"`
	Metrics Metrics `toml:"metrics"`
	ISCSI   ISCSI   `toml:"iscsi"`
	Engine  Engine  `toml:"engine"`
	Storage Storage `toml:"storage"`
	Fence   Fence   `toml:"fence"`
	Cluster Cluster `toml:"cluster"`
	Network Network `toml:"network"`
	Trace   Trace   `toml:"trace"`
	Web     Web     `toml:"web"`
	OIDC    OIDC    `toml:"oidc"`
	Alerts  Alerts  `toml:"alerts"`
	API     API     `toml:"api"`

	Namespace   Namespace   `toml:"namespace"`
	Replication Replication `toml:"replication"`
}

// Node names this machine in logs, tables and the cluster database.
type Node struct {
	// The node's name, by default the host name. Up to 63 letters, digits, `-`, `_` and `.`. A node with a volume or
	// cluster ignores later host name changes; only this key renames it.
	Name string `toml:"name"`
}

// Log says how much lunard writes to its standard error, and in which form.
type Log struct {
	// debug, info, warn or error.
	Level string `toml:"level"`
	// text or json. The journal always gets structured fields.
	Format string `toml:"format"`
}

// Metrics is the Prometheus endpoint; an empty Listen turns it off.
type Metrics struct {
	// Address and port of the Prometheus endpoint; empty disables it.
	Listen string `toml:"listen"`
}

// Web configures the web console. An empty Address, the default, turns it off. The console uses TLS
// unless the address is a loopback one and CertFile is empty. Without CertFile its certificate is
// signed by the cluster's CA, or self-signed.
type Web struct {
	// Console address and port; empty defers to `lunarctl web enable`.
	Address string `toml:"address"`
	// Certificate chain, reloaded every minute.
	CertFile string `toml:"cert_file"`
	// Private key.
	KeyFile string `toml:"key_file"`
	// Directory whose folders the console offers for backups; empty offers none.
	BackupRoot string `toml:"backup_root"`
}

// ISCSI configures the iSCSI front end.
type ISCSI struct {
	// Listen addresses. Under systemd, `lunard-iscsi.socket` overrides them.
	Portals []string `toml:"portals"`
	// Total connections, 1–65534. At the limit, new connections displace pending logins, never sessions.
	MaxConnections int `toml:"max_connections"`
	// Pending logins per address or IPv6 /64, 1–65534. Further connections displace the oldest.
	MaxPending int `toml:"max_pending"`
	// How many nodes [offer](hosts.md#a-subset-of-the-nodes) a newly attached image, up to 32; 0 means all.
	// Cluster-wide.
	AttachmentNodes int `toml:"attachment_nodes"`
	// Addresses and ports that discovery returns behind NAT: one overall, or one per portal.
	Advertise []string `toml:"advertise"`
}

// Engine sizes the io_uring engine; 0 means the engine's own default.
type Engine struct {
	// I/O threads, up to 64; 0 means one per two CPUs. More threads help only with many connections and spare CPUs.
	Rings int `toml:"rings"`
	// Submitted operations per ring, up to 8192; 0 means 256.
	InFlight int `toml:"in_flight"`
	// Waiting operations per ring, up to 65536; 0 means 4096.
	Queue int `toml:"queue"`
	// Locked I/O memory, 16–65536. 0 means 64 per ring, within 256–1024, capped at an eighth of the memory or cgroup
	// limit, but at least 32.
	BufferPoolMiB int `toml:"buffer_pool_mib"`
	// Limit of the read cache, 16–1048576, or -1 for none. 0 means a 32nd of the memory or cgroup limit, up to 1024.
	// Either is [reduced](limits.md#memory-for-the-read-cache) if memory is short.
	ReadCacheMiB int `toml:"read_cache_mib"`
	// Timeout until disk I/O fails or is redirected, 1s–5m. A host's write fails only after the kernel returns it.
	Deadline Duration `toml:"deadline"`
	// normal, raised or auto. Raised lowers the I/O threads' nice value by 10, favoring hosts over API calls and
	// backups. Auto does so within the unit's `LimitNICE=`, if CPUs outnumber rings; a manually started lunard usually
	// lacks that allowance.
	Priority string `toml:"priority"`
}

// The values of engine.priority.
const (
	PriorityAuto   = "auto" // raised as far as RLIMIT_NICE allows, if the rings leave a CPU free
	PriorityRaised = "raised"
	PriorityNormal = "normal"
)

// Cluster configures the node's membership and the cluster database. Without Endpoints lunard runs
// its own etcd. Without Address the cluster assigns one that is routed over any working network.
type Cluster struct {
	// Fixed IP address (no port) for cluster traffic, without network failover. Set it on all nodes or none.
	Address string `toml:"address"`
	// Database election timeout: default (1s), fast (0.5s, for round trips well under 50ms) or relaxed (5s, for
	// overcommitted or emulated machines). Cluster-wide; never mix relaxed with fast. Relaxed also lengthens other
	// timeouts of the database and of mirrors. Before using it, raise every node's lease to at least 10s, or healthy
	// nodes can be fenced.
	Profile string `toml:"profile"`
	// Timeout for an unresponsive node, 1–60 whole seconds. Above about 17s, [resets and PREEMPT AND
	// ABORT](hosts.md#scsi-behavior) fail temporarily after a node failure.
	Lease Duration `toml:"lease"`
	// node, or witness to vote only.
	Role string `toml:"role"`
	// URLs of an external etcd to use instead of the embedded database. You must back it up, enable its automatic
	// compaction, and set a quota that holds all writes between two compactions (the embedded database has 2,000 MiB).
	// Lunar does not throttle hosts' reservation changes when an external etcd fills up, and a full database stops all
	// failovers.
	Endpoints []string `toml:"endpoints"`
	// CA certificate for an external etcd with https endpoints.
	CAFile string `toml:"ca_file"`
	// Client certificate for external etcd.
	CertFile string `toml:"cert_file"`
	// Private key.
	KeyFile string `toml:"key_file"`
	// Delay before a returning node receives volumes, up to 24h; `"0s"` means never.
	RebalanceAfter Duration `toml:"rebalance_after"`
}

// The values of cluster.profile, which sets the database's election timeout. ProfileFast needs a
// network whose round trips stay well under 50 ms.
const (
	ProfileDefault = "default" // 1 s
	ProfileFast    = "fast"    // 0.5 s
	ProfileRelaxed = "relaxed" // 5 s
)

// RelaxedFactor is how many times longer the database's timeouts are with ProfileRelaxed than by default.
const RelaxedFactor = 5

// Slowdown returns the factor by which the profile lengthens the timeouts of the database and of mirrors.
func (c *Cluster) Slowdown() int {
	if c.Profile == ProfileRelaxed {
		return RelaxedFactor
	}
	return 1
}

// The values of cluster.role. A witness keeps a copy of the cluster database and votes; it serves
// no volume and no target.
const (
	RoleNode    = "node"
	RoleWitness = "witness"
)

// Network configures the heartbeats between the nodes.
type Network struct {
	// Path failure detection: default (10 periods of 1s) or fast (5 of 100ms). Traffic leaves a silent path sooner.
	Profile string `toml:"profile"`
	// Overrides the period, 50ms–1m. Above 1s, timeouts between nodes grow proportionally.
	Period Duration `toml:"period"`
	// Overrides the number of periods, 3–120.
	Missed int `toml:"missed"`
	// UDP port. Cluster-wide.
	Port int `toml:"port"`
	// auto (kernel heartbeats where possible) or off.
	BPF string `toml:"bpf"`
}

// The values of network.bpf: whether heartbeats are stamped and answered in the kernel.
const (
	BPFAuto = "auto" // where the kernel and lunard's rights allow it
	BPFOff  = "off"
)

// Heartbeats returns the effective Period and Missed: the profile's values, unless overridden.
func (n *Network) Heartbeats() (period time.Duration, missed int) {
	period, missed = time.Second, 10
	if n.Profile == ProfileFast {
		period, missed = 100*time.Millisecond, 5
	}
	if n.Period != 0 {
		period = time.Duration(n.Period)
	}
	if n.Missed != 0 {
		missed = n.Missed
	}
	return period, missed
}

// Namespace says where this node shows the volumes as files.
type Namespace struct {
	// Where volumes appear as files; empty disables the mount. Auto means `/ClusterStorage`, except on a witness or
	// with a non-default `state_dir`.
	Mount string `toml:"mount"`
}

// NamespaceAuto as namespace.mount means NamespacePath if the state folder is the default one, and
// no mount otherwise: several nodes on one machine would compete for the path.
const (
	NamespaceAuto = "auto"
	NamespacePath = "/ClusterStorage"
)

// NamespaceMount returns the folder in which the volumes appear as files, or "" for none.
func (c *Config) NamespaceMount() string {
	switch {
	case c.Namespace.Mount != NamespaceAuto:
		return c.Namespace.Mount
	case c.StateDir == defaultStateDir && c.Cluster.Role == RoleNode:
		return NamespacePath
	}
	return ""
}

// Storage says which block devices are this node's paths to the SAN.
type Storage struct {
	// Shell patterns of the allowed devices or links, such as `/dev/mapper/lun*`; empty allows all.
	Devices []string `toml:"devices"`
	// For test nodes on one kernel, each with its own path to a LUN. Non-coordinators redirect their I/O. An XFS may be
	// mounted while another node's stale mount of it still exists.
	SharedKernel bool `toml:"shared_kernel"`
	// How long I/O is [queued](../cluster.md#san-paths-and-array-pauses) while no node reaches a disk or, for hosts
	// without multipath, while their node lacks quorum. Up to 1h; `"0s"` disables queuing. Cluster-wide.
	ArrayPause Duration `toml:"array_pause"`
}

// Allowed returns those of the devices that may be used: a pattern matches the device's name or a link
// to it, such as those in /dev/mapper and /dev/disk.
func (s *Storage) Allowed(devices []string) []string {
	linked := map[string]bool{}
	for _, pattern := range s.Devices {
		links, _ := filepath.Glob(pattern) // Validate refuses a bad pattern
		for _, link := range links {
			if device, err := filepath.EvalSymlinks(link); err == nil {
				linked[device] = true
			}
		}
	}
	return slices.DeleteFunc(slices.Clone(devices), func(device string) bool {
		return len(s.Devices) > 0 && !linked[device] && !slices.ContainsFunc(s.Devices, func(pattern string) bool {
			ok, err := path.Match(pattern, device)
			return ok && err == nil
		})
	})
}

// Fence configures how a node is fenced from a LUN without persistent reservations.
type Fence struct {
	// Custom command and arguments for nodes without a fence device. Lunar appends `off NODE DEVICE` and retries until
	// exit status 0, which must mean that the node cannot write.
	Agent []string `toml:"agent"`
	// [Fence agents](cluster.md#fence-agents) for disks without reservations. Each node's `[[fence.devices]]` table has
	// `node`, `agent` (the program), `password_file` and `options` (parameters except action and password).
	Devices []FenceDevice `toml:"devices"`
	// Timeout per attempt, 1s–5m.
	AgentTimeout Duration `toml:"agent_timeout"`
	// How long the agent [spares missing nodes](cluster.md#power-cuts-and-network-outages) after startup or quorum
	// loss, 0–1h.
	BootGrace Duration `toml:"boot_grace"`
	// How long lease fencing waits for outstanding writes, 100ms–5m. Longer device timeouts take precedence.
	InFlight Duration `toml:"in_flight"`
	// Watchdog device that the guard feeds. Opening the device arms it, and systemd must not use it. With `nowayout=1`,
	// stopping or upgrading lunard resets the machine.
	Watchdog string `toml:"watchdog"`
	// Time until the reset, 2s–5m.
	WatchdogTimeout Duration `toml:"watchdog_timeout"`
}

// Duration is a time.Duration written as Go and systemd write it: "30s", "500ms".
type Duration time.Duration

// UnmarshalText parses "30s".
func (d *Duration) UnmarshalText(text []byte) error {
	v, err := values.ParseDuration(string(text))
	if err != nil {
		return fmt.Errorf("%q is not a duration; write it as 30s or 500ms", text)
	}
	*d = Duration(v)
	return nil
}

// MarshalText is the inverse of UnmarshalText.
func (d Duration) MarshalText() ([]byte, error) { return []byte(time.Duration(d).String()), nil }

const defaultStateDir = "/var/lib/lunar"

// Default returns the configuration of a node without a file.
func Default() Config {
	return Config{
		StateDir: defaultStateDir,
		Socket:   "/run/lunar/lunard.sock",
		Node:     Node{Name: hostName()},
		Log:      Log{Level: "info", Format: "text"},
		Metrics:  Metrics{Listen: "127.0.0.1:9469"},
		ISCSI:    ISCSI{Portals: []string{"[::]:3260"}, MaxConnections: 2048, MaxPending: 256},
		Engine:   Engine{Deadline: Duration(30 * time.Second), Priority: PriorityAuto},
		Storage:  Storage{ArrayPause: Duration(2 * time.Minute)},
		Fence: Fence{AgentTimeout: Duration(time.Minute), InFlight: Duration(30 * time.Second),
			WatchdogTimeout: Duration(10 * time.Second), BootGrace: Duration(5 * time.Minute)},
		Cluster: Cluster{Profile: ProfileDefault, Lease: Duration(2 * time.Second), Role: RoleNode,
			RebalanceAfter: Duration(15 * time.Second)},
		Network: Network{Profile: ProfileDefault, Port: 3343, BPF: BPFAuto},
		Trace:   Trace{Commands: true, BPF: BPFAuto},
		OIDC:    OIDC{GroupsClaim: "groups"},
		Alerts:  Alerts{Delay: Duration(30 * time.Second)},
		API:     API{RateLimit: defaultRateLimit},

		Web:         Web{BackupRoot: "/mnt"},
		Namespace:   Namespace{Mount: NamespaceAuto},
		Replication: Replication{Address: "[::]:" + ReplicationPort},
	}
}

func hostName() string {
	name, err := os.Hostname()
	if err != nil || name == "" {
		return "localhost"
	}
	return name
}

// Load reads path over the defaults and validates the result. With optional, a missing file is the
// same as an empty one.
func Load(path string, optional bool) (Config, error) {
	data, err := readFile(path)
	if errors.Is(err, fs.ErrNotExist) && optional {
		return Default(), nil
	}
	if err != nil {
		return Config{}, err
	}
	return Parse(path, data)
}

// NamesNode reports whether the file at path sets node.name.
func NamesNode(path string) bool {
	var set struct{ Node struct{ Name *string } }
	text, err := textfile.Read(path)
	return err == nil && toml.Unmarshal(text, &set) == nil && set.Node.Name != nil
}

func readFile(path string) ([]byte, error) {
	info, err := os.Stat(path)
	switch {
	case err != nil:
		return nil, &Error{File: path, Problem: "cannot be read", Remedy: "check the path and its permissions", Err: err}
	case !info.Mode().IsRegular():
		return nil, &Error{File: path, Problem: "is not a regular file", Remedy: "specify the path of a TOML file"}
	case info.Size() > maxFileBytes:
		return nil, &Error{File: path, Problem: fmt.Sprintf("is larger than %d bytes", maxFileBytes),
			Remedy: "specify the path of a TOML file"}
	}
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, &Error{File: path, Problem: "cannot be read", Remedy: "check the path and its permissions", Err: err}
	}
	return data, nil
}
