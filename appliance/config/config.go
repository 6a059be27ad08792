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
)

// DefaultPath is where lunard looks when no --config is given; that file may be missing.
const DefaultPath = "/etc/lunar/lunard.toml"

// maxFileBytes bounds a configuration file: a larger one is a mistake, such as a disk image.
const maxFileBytes = 1 << 20

// Config is a node's whole configuration. The zero value is not valid: start from Default.
type Config struct {
	StateDir string  `toml:"state_dir"` // mode 0700: cluster database, secret key, mount points
	Socket   string  `toml:"socket"`    // unix socket of the control API
	Node     Node    `toml:"node"`
	Log      Log     `toml:"log"`
	Metrics  Metrics `toml:"metrics"`
	ISCSI    ISCSI   `toml:"iscsi"`
	Engine   Engine  `toml:"engine"`
	Storage  Storage `toml:"storage"`
	Fence    Fence   `toml:"fence"`
	Cluster  Cluster `toml:"cluster"`
	Network  Network `toml:"network"`
	Trace    Trace   `toml:"trace"`
	Web      Web     `toml:"web"`
	OIDC     OIDC    `toml:"oidc"`
	Alerts   Alerts  `toml:"alerts"`
	API      API     `toml:"api"`

	Namespace   Namespace   `toml:"namespace"`
	Replication Replication `toml:"replication"`
}

// Node names this machine in logs, tables and the cluster database.
type Node struct {
	Name string `toml:"name"` // default: the host name
}

// Log says how much lunard writes to its standard error, and in which form.
type Log struct {
	Level  string `toml:"level"`  // debug, info, warn, error
	Format string `toml:"format"` // text, json
}

// Metrics is the Prometheus endpoint; an empty Listen turns it off.
type Metrics struct {
	Listen string `toml:"listen"` // host:port
}

// Web configures the web console. An empty Address, the default, turns it off. The console uses TLS
// unless the address is a loopback one and CertFile is empty. Without CertFile its certificate is
// signed by the cluster's CA, or self-signed.
type Web struct {
	Address  string `toml:"address"`   // host:port
	CertFile string `toml:"cert_file"` // PEM, including intermediate certificates
	KeyFile  string `toml:"key_file"`  // PEM

	BackupRoot string `toml:"backup_root"` // the console offers the folders in it as destinations; empty: none
}

// ISCSI configures the iSCSI front end.
type ISCSI struct {
	Portals        []string `toml:"portals"`         // host:port, each a listener
	MaxConnections int      `toml:"max_connections"` // over all portals
	// connections per address that have not logged in
	MaxPending int `toml:"max_pending"`
	// nodes on which a newly attached image is offered; 0: all
	AttachmentNodes int `toml:"attachment_nodes"`
	// Advertise replaces the portals in discovery responses, for initiators behind address
	// translation. It has one address for all portals, or one for each.
	Advertise []string `toml:"advertise"`
}

// Engine sizes the io_uring engine; 0 means the engine's own default.
type Engine struct {
	// threads with one ring each; 0: one per two CPUs
	Rings         int      `toml:"rings"`
	InFlight      int      `toml:"in_flight"`       // operations given to the kernel per ring
	Queue         int      `toml:"queue"`           // operations that wait per ring beyond those
	BufferPoolMiB int      `toml:"buffer_pool_mib"` // locked memory for I/O data; 0: see PoolMiB
	Deadline      Duration `toml:"deadline"`        // an I/O fails or is redirected after this time
	Priority      string   `toml:"priority"`        // of the threads: PriorityAuto, PriorityRaised or PriorityNormal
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
	Address string `toml:"address"` // this node's IP address for the other nodes, no port
	Profile string `toml:"profile"` // ProfileDefault, ProfileFast or ProfileRelaxed
	// whole seconds; a node loses its membership lease after this silence
	Lease     Duration `toml:"lease"`
	Role      string   `toml:"role"`      // RoleNode or RoleWitness
	Endpoints []string `toml:"endpoints"` // URLs of an external etcd
	CAFile    string   `toml:"ca_file"`   // PEM; with https endpoints
	CertFile  string   `toml:"cert_file"` // PEM, this node's client certificate
	KeyFile   string   `toml:"key_file"`  // PEM, its key

	// RebalanceAfter is the delay before a returning node takes its share of the volumes; 0: never.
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

// The values of cluster.role. A witness keeps a copy of the cluster database and votes; it serves
// no volume and no target.
const (
	RoleNode    = "node"
	RoleWitness = "witness"
)

// Network configures the heartbeats between the nodes.
type Network struct {
	Profile string   `toml:"profile"` // of the heartbeats: ProfileDefault or ProfileFast
	Period  Duration `toml:"period"`  // between heartbeats; 0: the profile's
	Missed  int      `toml:"missed"`  // silent periods until a path is lost; 0: the profile's
	Port    int      `toml:"port"`    // UDP, the same on all nodes
	BPF     string   `toml:"bpf"`     // BPFAuto or BPFOff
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
	Mount string `toml:"mount"` // a folder, NamespaceAuto, or empty for no mount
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
	Devices []string `toml:"devices"` // path.Match patterns; empty: every block device
	// SharedKernel lets several nodes run on one machine, each with its own path to a LUN. An XFS
	// may then be mounted while another node's stale mount of it still exists.
	SharedKernel bool `toml:"shared_kernel"`
	// ArrayPause is how long I/O is queued while no node reaches a volume's disk, and how long a node without
	// quorum holds the I/O of hosts that have no multipath.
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
	// run as AGENT… off NODE DEVICE; exit 0: fenced
	Agent []string `toml:"agent"`
	// standard agents; a node that has a device is not fenced by Agent
	Devices      []FenceDevice `toml:"devices"`
	AgentTimeout Duration      `toml:"agent_timeout"` // of one run
	// after a loss of quorum, the agent spares absent nodes this long
	BootGrace Duration `toml:"boot_grace"`
	// lease fencing waits this long, or for the device
	InFlight Duration `toml:"in_flight"`
	// device that the guard feeds; opening arms it
	Watchdog        string   `toml:"watchdog"`
	WatchdogTimeout Duration `toml:"watchdog_timeout"` // an unfed watchdog reboots after this time
}

// Duration is a time.Duration written as Go and systemd write it: "30s", "500ms".
type Duration time.Duration

// UnmarshalText parses "30s".
func (d *Duration) UnmarshalText(text []byte) error {
	v, err := time.ParseDuration(string(text))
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
		return nil, &Error{File: path, Problem: "is not a regular file", Remedy: "give the path of a TOML file"}
	case info.Size() > maxFileBytes:
		return nil, &Error{File: path, Problem: fmt.Sprintf("is larger than %d bytes", maxFileBytes),
			Remedy: "give the path of a TOML file"}
	}
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, &Error{File: path, Problem: "cannot be read", Remedy: "check the path and its permissions", Err: err}
	}
	return data, nil
}
