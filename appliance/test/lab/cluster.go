package lab

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab/kernel"
	"lunar/appliance/test/lab/vdisk"
	"lunar/datapath/volume"
)

// Cluster is a set of nodes that share one LUN. Each node has a network namespace and, as its path
// to the LUN, its own loop device over a common file; or, with OwnKernels, a kernel and a disk.
// With Mirror they have local disks instead. Initiators run in the lab's namespace.
type Cluster struct {
	Nodes   []*ClusterNode
	Witness *ClusterNode // nil unless asked for; it is not among Nodes
	Network *Network
	Second  *Network // nil unless asked for
	Front   *Network // the initiators', nil unless asked for
	// Device is an additional path that no node uses, for fsck and checksums. It may be mounted only
	// while no node has the volume, and after DropCache.
	Device *Loop
	// OtherDevice is the same for the other LUN, and nil without one.
	OtherDevice *Loop
	// Copies, with Mirror, are the two disks of the volume. At first they are the first disks of the first two nodes,
	// and Device leads to the first. A test that replaces a copy updates them.
	Copies []*LocalDisk

	lab    *Lab
	lun    *os.File
	other  otherLUN
	mu     sync.Mutex // guards Nodes against the fence agent while it grows
	format string     // of the volume
	config ClusterConfig

	lunCaches map[*os.File]*vdisk.Cache // nil without Caches

	moreLUNs  []*os.File
	morePaths [][]*Loop // of each node to moreLUNs, on a shared kernel
	powerOffs []string  // see PowerOffs; guarded by mu
}

// ClusterNode is a node of a Cluster. Kill kills only the daemon; the guard exits by itself.
type ClusterNode struct {
	*Lunard
	Host *Host
	Path *Loop // with OwnKernels, only Path.Path is set, and names the disk in that kernel
	API  *api.Client
	Name string

	OtherPath *Loop // like Path, to the other LUN; nil without one
	// Disks, with Mirror, are the node's local disks. Path names the first, and the faults of paths hit that.
	Disks []*LocalDisk

	cluster *Cluster
	disk    *vdisk.Disk // its path to the LUN, with OwnKernels
	state   *vdisk.Disk // its state disk, with OwnKernels

	stateCache *vdisk.Cache // nil without Caches
	morePaths  []*Loop
}

// ClusterConfig describes a cluster. The zero value gives three nodes and a LUN of 2 GiB.
type ClusterConfig struct {
	// OwnKernels gives each node a kernel of its own, so that the nodes without the mount write to the
	// disk's sectors. Otherwise they redirect all I/O.
	OwnKernels bool
	// MiB, with OwnKernels, is each node's memory, if it is not to be 768.
	MiB int
	// Serial, with OwnKernels, points to the LUN's serial number if it is not to be the lab's.
	Serial *string
	// Mirror gives each node a local disk of Size bytes in place of the shared LUN. It implies OwnKernels.
	Mirror bool
	// DRBD, with Mirror, suits the programs of 0.8: the disks have no cache, and the nodes have the folders of DRBD's
	// tools.
	DRBD bool
	// Spares, with Mirror, are further local disks of each node.
	Spares []DiskConfig
	// Caches, with OwnKernels, makes all disks lose unflushed writes at a power cut. Mirror without DRBD implies it.
	Caches *CacheConfig
	// Witness adds a member that only votes to the Nodes.
	Witness bool

	Nodes int
	Size  int64 // of the LUN, bytes
	Disk  bool  // the LUN lies in a file of the lab's folder, not in memory
	// Sparse allows a LUN that is larger than the memory or the disk. The test must write little of it.
	Sparse bool
	// OtherSize, if not 0, adds another LUN of that many bytes, for OtherVolume. Faults of paths spare it.
	OtherSize int64
	// MoreLUNs adds that many LUNs of Size bytes. With OwnKernels they are the kernels' next disks, and need Devices.
	// Otherwise ClusterNode.Paths lists them, and faults of paths spare them.
	MoreLUNs int
	// Devices, if not empty, is the pattern for storage.devices, in place of the lab's LUNs.
	Devices string
	// PoolMiB is the size of each node's buffer pool, if it is not to be 32.
	PoolMiB int
	// Format is the volume's file system; the default is xfs.
	Format string
	Extra  string // added to the configuration file of each node but the witness
	// Second adds a second network. The cluster then assigns the nodes addresses that are reachable
	// over both.
	Second bool
	// Front gives the initiators a separate network, so that they still reach a node that is cut
	// off from the others.
	Front bool
	// Family restricts the nodes to one IP version. 0 enables both and uses IPv4 subnets.
	Family Family
	// Lease sets cluster.lease; the default is DefaultLease.
	Lease string
	// InFlight sets fence.in_flight; the default is DefaultInFlight.
	InFlight time.Duration
	// Profile sets cluster.profile; the default is fast, and with OwnKernels the product's.
	Profile string
	// Agent, if not empty, is the program for fence.agent. With OwnKernels it runs outside of them,
	// and may be PowerSwitch.
	Agent string
	// StateSize, if not 0, puts each state directory on its own file system of that many bytes.
	StateSize int64
	// Sys sets Host.Sys on all hosts.
	Sys bool
	// Hidden sets Host.Hidden on the last host.
	Hidden []string
	// FirstBin, if not empty, is the folder of another release's programs for the first node.
	FirstBin string
	// Bin is like FirstBin, for all nodes.
	Bin string
	// FixedSubnet, if not 0, is N in the first network's subnet, 10.213.N.0/24, and must be at least FirstFixedSubnet.
	// It also fixes the identities of the LUNs, so that the stored state of the cluster fits a later cluster.
	FixedSubnet int
	// BeforeStart, if not nil, is called for each node in turn, before its daemon first starts. The daemons then start
	// side by side, because a member with stored state waits for a quorum.
	BeforeStart func(context.Context, *ClusterNode) error
	// BeforeInit, if not nil, is called when all nodes run, each by itself.
	BeforeInit func(context.Context, *Cluster) error
	// Apart leaves it at that: the nodes form no cluster.
	Apart bool
	// Direct lets nodes write by layout, beneath the coordinator's mount. It is only for a virtual
	// machine with a kernel of its own (loopdev.OwnKernel), and for tests that lose no coordinator.
	Direct bool
}

// DefaultLease is so long that a healthy node keeps its session on a busy machine. Only a test in which a lease
// has to expire sets a shorter one.
const DefaultLease = "15s"

// DefaultInFlight is far below the product's default, so that fencing by lease takes a test little time.
const DefaultInFlight = 300 * time.Millisecond

// The names of the volume, image and target that Serve creates.
const (
	ClusterVolume = "Volume1"
	ClusterImage  = ClusterVolume + "/disk.img"
	ClusterTarget = "iqn.2026-01.lunar.test:cluster"
	portalPort    = 3260
)

// Cluster starts nodes and joins them; there is no volume yet.
func (l *Lab) Cluster(ctx context.Context, c ClusterConfig) (*Cluster, error) {
	if c.Nodes == 0 {
		c.Nodes = 3
	}
	if c.Size == 0 {
		c.Size = 2 << 30
	}
	c.OwnKernels = c.OwnKernels || c.Mirror
	if c.Mirror && !c.DRBD && c.Caches == nil {
		c.Caches = &CacheConfig{}
	}
	if c.OwnKernels {
		c.Profile = cmp.Or(c.Profile, "default")
	}
	network, err := l.firstNetwork(ctx, &c)
	if err != nil {
		return nil, err
	}
	out := &Cluster{Network: network, lab: l, config: c, format: cmp.Or(c.Format, "xfs")}
	loops, err := out.attachLUNs()
	if err != nil {
		return nil, err
	}
	if err := out.cacheLUNs(); err != nil {
		return nil, err
	}
	if c.Second {
		if out.Second, err = l.NetworkOf(ctx, c.Family); err != nil {
			return nil, err
		}
	}
	if c.Front {
		if out.Front, err = l.NetworkOf(ctx, c.Family); err != nil {
			return nil, err
		}
	}
	if err := out.startNodes(ctx, loops); err != nil {
		return nil, err
	}
	if c.BeforeInit != nil {
		if err := c.BeforeInit(ctx, out); err != nil {
			return nil, err
		}
	}
	if !c.Apart {
		err = out.join(ctx)
	}
	return out, err
}

// startNodes starts a node for each path. Kernels boot side by side.
func (c *Cluster) startNodes(ctx context.Context, paths []*Loop) error {
	nodes, errs := make([]*ClusterNode, len(paths)), make([]error, len(paths))
	var starting sync.WaitGroup
	var witnessErr error
	for i, path := range paths {
		n, err := c.newNode(ctx, i, path)
		if nodes[i], errs[i] = n, err; err != nil {
			break
		}
		starting.Go(func() { errs[i] = n.start(ctx, i) })
		if !c.config.OwnKernels && c.config.BeforeStart == nil {
			starting.Wait()
		}
	}
	if c.config.Witness && !slices.Contains(nodes, nil) {
		witnessErr = c.startWitness(ctx)
	}
	starting.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.Nodes = nodes
	if err := errors.Join(append(errs, witnessErr)...); err != nil || !c.config.Mirror {
		return err
	}
	for _, n := range nodes[:min(len(nodes), 2)] {
		c.Copies = append(c.Copies, n.Disks[0])
	}
	c.Device = c.Copies[0].Device
	return nil
}

// newNode makes the host of the i-th node, and joins it to the networks.
func (c *Cluster) newNode(ctx context.Context, i int, path *Loop) (*ClusterNode, error) {
	name := fmt.Sprintf("n%d", i+1)
	host, err := c.lab.Host(ctx, name)
	if err != nil {
		return nil, err
	}
	n := &ClusterNode{Host: host, Path: path, Name: name, cluster: c}
	if i < len(c.other.paths) {
		n.OtherPath = c.other.paths[i]
	}
	if i < len(c.morePaths) {
		n.morePaths = c.morePaths[i]
	}
	host.Sys = c.config.Sys
	if i == c.config.Nodes-1 {
		host.Hidden = c.config.Hidden
	}
	if c.config.Family == IPv4 || c.config.OwnKernels { // the namespace around a kernel stays silent
		if err := host.WithoutIPv6(ctx); err != nil {
			return nil, err
		}
	}
	if c.config.OwnKernels {
		err = n.equipKernel(ctx)
	} else {
		err = c.lab.stateDisk(name, c.config.StateSize)
		host.ClearAtEnd() //nolint:contextcheck // at the lab's end
	}
	for _, network := range []*Network{c.Network, c.Second, c.Front} {
		if network != nil && err == nil {
			_, err = host.Join(ctx, network, byte(i+1))
		}
	}
	if err == nil && c.config.BeforeStart != nil {
		err = c.config.BeforeStart(ctx, n)
	}
	return n, err
}

// start starts the daemon of the i-th node for the first time.
func (n *ClusterNode) start(ctx context.Context, i int) (err error) {
	c, own, bin := n.cluster, "", n.cluster.config.Bin
	if c.Second == nil { // else the cluster assigns it
		own = fmt.Sprintf("address = %q\n", c.Network.Address(byte(i+1)))
	}
	config := c.config
	if n == c.Witness {
		own += "role = \"witness\"\n"
		config.Extra = ""
	}
	if i == 0 {
		bin = cmp.Or(c.config.FirstBin, bin)
	}
	n.Lunard, err = c.lab.Lunard(ctx, Config{
		Name: n.Name, Host: n.Host, Address: cmp.Or(c.Front, c.Network).Address(byte(i + 1)).String(), Port: portalPort,
		Bin: bin, Extra: config.sections(own, n.deviceList()),
	})
	if err == nil {
		n.API = api.NewClient(n.Socket)
	}
	return err
}

// sections returns a node's configuration beyond what every lunard of a lab has.
func (c *ClusterConfig) sections(address, devices string) string {
	agent := ""
	switch {
	case c.Agent != "" && c.OwnKernels:
		agent = fmt.Sprintf("agent = [\"bash\", \"-c\", %q, \"agent\"]\n", agentStub)
	case c.Agent != "":
		agent = fmt.Sprintf("agent = [%q]\n", c.Agent)
	}
	return fmt.Sprintf("\n[cluster]\n%sprofile = %q\nlease = %q\n\n[storage]\ndevices = [%s]\nshared_kernel = %t\n\n"+
		"[fence]\n%sin_flight = %q\n\n[engine]\nrings = 1\nbuffer_pool_mib = %d\n",
		address, cmp.Or(c.Profile, "fast"), cmp.Or(c.Lease, DefaultLease), devices, !c.Direct && !c.OwnKernels, agent,
		cmp.Or(c.InFlight, DefaultInFlight), cmp.Or(c.PoolMiB, 32)) + c.Extra
}

// noDisk is the path of a node that has no disk.
const noDisk = "/dev/lunar-none"

// StartNonMember starts the i-th node beyond Nodes on the cluster's networks. It is no member, and
// has no path to the LUN.
func (c *Cluster) StartNonMember(ctx context.Context, i int) (*ClusterNode, error) {
	n, err := c.newNode(ctx, len(c.Members())+i, &Loop{Path: noDisk})
	if err != nil {
		return nil, err
	}
	err = n.start(ctx, len(c.Members())+i)
	return n, err
}

func (c *Cluster) join(ctx context.Context) error {
	first := c.Nodes[0]
	if _, err := first.API.InitCluster(ctx); err != nil {
		return fmt.Errorf("cluster init: %w", err)
	}
	if c.Front != nil {
		if err := c.reserveFront(ctx); err != nil {
			return err
		}
	}
	return c.joinOthers(ctx)
}

// joinOthers joins all other members to the first.
func (c *Cluster) joinOthers(ctx context.Context) error {
	first := c.Nodes[0]
	for _, n := range c.Members()[1:] {
		token, err := first.API.NewToken(ctx, api.NewToken{})
		if err != nil {
			return fmt.Errorf("cluster token: %w", err)
		}
		if _, err := n.API.JoinCluster(ctx, api.Join{Address: c.Network.Address(1).String(), Token: token.Token}); err != nil {
			return fmt.Errorf("node %s: cluster join: %w", n.Name, err)
		}
	}
	return c.awaitVotes(ctx)
}

// reserveFront keeps the nodes from using the initiators' network.
func (c *Cluster) reserveFront(ctx context.Context) error {
	return Poll(startLimit, func() error {
		all, err := c.Nodes[0].API.Networks(ctx)
		if err != nil {
			return err
		}
		for i := range all.Networks {
			if n := &all.Networks[i]; slices.Contains(n.Subnets, c.Front.Subnet.String()) {
				_, err := c.Nodes[0].API.SetNetwork(ctx, n.Name, api.SetNetwork{Role: new(api.RoleClient)})
				if api.CodeOf(err) == api.Invalid { // earlier releases call that role none
					_, err = c.Nodes[0].API.SetNetwork(ctx, n.Name, api.SetNetwork{Role: new(api.RoleNone)})
				}
				return err
			}
		}
		return fmt.Errorf("no network has the subnet %v", c.Front.Subnet)
	})
}

// awaitVotes waits until the database can survive the loss of any one node.
func (c *Cluster) awaitVotes(ctx context.Context) error {
	const enough = 3
	if len(c.Members()) < enough {
		return nil
	}
	return Poll(startLimit, func() error {
		st, err := c.Nodes[0].API.Cluster(ctx)
		if err == nil && min(st.Voters, st.Living) < enough {
			err = fmt.Errorf("%d voters live, not %d", st.Living, enough)
		}
		return err
	})
}

// Serve makes the LUN, or Copies, a volume, with an image of size bytes that all nodes export, and waits until
// they do.
func (c *Cluster) Serve(ctx context.Context, size int64) error {
	if err := c.FormatVolume(ctx); err != nil {
		return err
	}
	return c.Export(ctx, ClusterImage, ClusterTarget, size)
}

// FormatVolume makes the LUN, or Copies, an empty volume.
func (c *Cluster) FormatVolume(ctx context.Context) error {
	add := c.AddVolumeRequest()
	add.Format = c.format
	_, err := c.Nodes[0].API.AddVolume(ctx, add)
	return err
}

// Export makes an image and a target with it as LUN 0, and waits until every node has it.
func (c *Cluster) Export(ctx context.Context, image, target string, size int64) error {
	return c.CreateAndExport(ctx, api.CreateImage{Image: image, Size: size}, target)
}

// CreateAndExport is Export for any kind of new image, such as a clone.
func (c *Cluster) CreateAndExport(ctx context.Context, create api.CreateImage, target string) error {
	first := c.Nodes[0]
	if _, err := first.API.CreateImage(ctx, create); err != nil {
		return err
	}
	if _, err := CreateOpenTarget(ctx, first.API, target); err != nil {
		return err
	}
	if err := MapAsLUN0(ctx, first.API, target, create.Image); err != nil {
		return err
	}
	for _, n := range c.Nodes {
		if err := n.AwaitLUN(ctx, target); err != nil {
			return err
		}
	}
	return nil
}

// AwaitLUN waits until a target's LUNs are on line on the node.
func (n *ClusterNode) AwaitLUN(ctx context.Context, target string) error {
	return Poll(startLimit, func() error {
		if n.Host.hasKernel() && n.Host.own.machine.Load().Off() {
			return fmt.Errorf("node %s: %w", n.Name, kernel.ErrOff)
		}
		all, err := n.API.Targets(ctx)
		if err != nil {
			return err
		}
		for i := range all {
			if all[i].Name == target && len(all[i].LUNs) > 0 {
				lun := &all[i].LUNs[0]
				if lun.State == api.LUNOnline {
					return nil
				}
				return fmt.Errorf("node %s: target %s: LUN %s: %s", n.Name, target, lun.State, lun.Reason)
			}
		}
		return fmt.Errorf("node %s: target %s is not there", n.Name, target)
	})
}

// Portal returns the node's iSCSI address.
func (n *ClusterNode) Portal() string { return net.JoinHostPort(n.Address, fmt.Sprint(n.Ports[0])) }

// URL returns the libiscsi URL of a target's LUN 0 at the node.
func (n *ClusterNode) URL(target string) string {
	return fmt.Sprintf("iscsi://%s/%s/0", n.Portal(), target)
}

// Coordinator returns the volume's coordinator, according to the first node that names one.
func (c *Cluster) Coordinator(ctx context.Context) (*ClusterNode, error) {
	return c.CoordinatorOf(ctx, ClusterVolume)
}

// CoordinatorOf is Coordinator for any volume.
func (c *Cluster) CoordinatorOf(ctx context.Context, volumeName string) (*ClusterNode, error) {
	errs := []error{errors.New("no node names the volume's coordinator")}
	for _, n := range c.Nodes {
		name, err := n.coordinator(ctx, volumeName)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		for _, o := range c.Nodes {
			if o.Name == name {
				return o, nil
			}
		}
	}
	return nil, errors.Join(errs...)
}

// Leader returns the node that leads the cluster's database.
func (c *Cluster) Leader(ctx context.Context) (*ClusterNode, error) {
	st, err := c.Nodes[0].API.Cluster(ctx)
	if err != nil {
		return nil, err
	}
	for _, n := range c.Members() {
		if n.Name == st.Leader {
			return n, nil
		}
	}
	return nil, fmt.Errorf("no node leads the database: %q", st.Leader)
}

// MoveToLeader moves the volume to the node whose member leads the database, and returns it.
func (c *Cluster) MoveToLeader(ctx context.Context) (*ClusterNode, error) {
	leader, err := c.Leader(ctx)
	if err != nil {
		return nil, err
	}
	if now, err := c.Coordinator(ctx); err != nil || now == leader {
		return leader, err
	}
	return leader, c.Move(ctx, leader)
}

const queryLimit = 2 * time.Second // bounds a status query to a node

// coordinator returns the coordinator's name from the node's local state.
func (n *ClusterNode) coordinator(ctx context.Context, volumeName string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, queryLimit)
	defer cancel()
	all, err := n.API.Volumes(ctx)
	for i := range all {
		if all[i].Name == volumeName {
			return all[i].Coordinator, err
		}
	}
	return "", err
}

func (n *ClusterNode) volumeDetail(ctx context.Context, name string) (api.VolumeDetail, error) {
	ctx, cancel := context.WithTimeout(ctx, queryLimit)
	defer cancel()
	return n.API.Volume(ctx, name)
}

// Others returns all nodes except n.
func (c *Cluster) Others(n *ClusterNode) []*ClusterNode {
	var out []*ClusterNode
	for _, o := range c.Nodes {
		if o != n {
			out = append(out, o)
		}
	}
	return out
}

// Move makes a node the volume's coordinator. It sends the request to another node.
func (c *Cluster) Move(ctx context.Context, to *ClusterNode) error {
	_, err := c.Others(to)[0].API.MoveVolume(ctx, ClusterVolume, to.Name)
	return err
}

// State returns the volume's state on the node and the reason for it.
func (n *ClusterNode) State(ctx context.Context) (api.State, string, error) {
	return n.StateOf(ctx, ClusterVolume)
}

// StateOf is State for any volume.
func (n *ClusterNode) StateOf(ctx context.Context, volumeName string) (api.State, string, error) {
	v, err := n.volumeDetail(ctx, volumeName)
	if err != nil {
		return "", "", err
	}
	for i := range v.Nodes {
		if v.Nodes[i].Node == n.Name {
			return v.Nodes[i].State, v.Nodes[i].Reason, nil
		}
	}
	return "", "", fmt.Errorf("node %s does not list itself", n.Name)
}

// IOCounters are the numbers of a node's I/Os to the volume since its daemon started.
type IOCounters struct {
	DirectReads, DirectWrites, RedirectedReads, RedirectedWrites uint64

	CachedReads uint64 // the part of DirectReads that the read cache has served
}

// IOCounters returns the node's own counters.
func (n *ClusterNode) IOCounters(ctx context.Context) (IOCounters, error) {
	v, err := n.API.Volume(ctx, ClusterVolume)
	if err != nil {
		return IOCounters{}, err
	}
	for i := range v.Nodes {
		if c := &v.Nodes[i]; c.Node == n.Name {
			return IOCounters{
				c.DirectRead.IOs, c.DirectWrite.IOs, c.RedirectedRead.IOs, c.RedirectedWrite.IOs, c.CachedRead.IOs,
			}, nil
		}
	}
	return IOCounters{}, fmt.Errorf("node %s does not list itself", n.Name)
}

// Run runs a program on the node, and returns as the function Run does.
func (n *ClusterNode) Run(ctx context.Context, argv ...string) (string, error) {
	return n.Host.Run(ctx, argv...)
}

// AwaitState waits until the volume has the given state on the node. On a shared kernel, a node counts
// as direct if it is redirected only because the kernel refuses writes to a mounted device.
func (n *ClusterNode) AwaitState(ctx context.Context, want api.State, limit time.Duration) error {
	return Poll(limit, func() error {
		state, reason, err := n.State(ctx)
		if reason == volume.IncompatibleVolumeFilter.String() && !n.Host.hasKernel() {
			state = api.Direct
		}
		if err == nil && state != want {
			err = fmt.Errorf("node %s: volume %s (%s), not %s", n.Name, state, reason, want)
		}
		return err
	})
}

// Eject deletes all targets and ejects the volume, through a node that does not coordinate it. The
// file system is clean afterwards.
func (c *Cluster) Eject(ctx context.Context) error {
	coordinator, err := c.Coordinator(ctx)
	if err != nil {
		return err
	}
	n := c.Others(coordinator)[0]
	all, err := n.API.Targets(ctx)
	if err != nil {
		return err
	}
	for i := range all {
		if err := n.API.DeleteTarget(ctx, all[i].Name, true); err != nil {
			return err
		}
	}
	return Poll(startLimit, func() error { return n.API.EjectVolume(ctx, ClusterVolume) })
}

// CheckFileSystem runs a read-only fsck and fails on any finding. The volume must be ejected, or
// all nodes stopped. A mirror's copies are checked one by one, and must be equal.
func (c *Cluster) CheckFileSystem(ctx context.Context) error {
	if c.config.Mirror {
		return c.checkCopies(ctx)
	}
	return c.Device.CheckFileSystem(ctx, c.format)
}

// CheckFileSystem runs a read-only fsck of that format, and fails on any finding.
func (d *Loop) CheckFileSystem(ctx context.Context, format string) error {
	check := []string{"xfs_repair", "-n"}
	if format == "ext4" {
		check = []string{"e2fsck", "-f", "-n"}
	}
	if err := d.DropCache(); err != nil { // it misses writes by other paths
		return err
	}
	out, err := Run(ctx, append(check, d.Path)...)
	if err != nil {
		return fmt.Errorf("%v: %w\n%s", check, err, out)
	}
	return nil
}

// Stop shuts all nodes down cleanly, in parallel.
func (c *Cluster) Stop() error {
	errs := make([]error, len(c.Members()))
	var all sync.WaitGroup
	for i, n := range c.Members() {
		all.Go(func() { errs[i] = n.Lunard.Stop() })
	}
	all.Wait()
	return errors.Join(errs...)
}
