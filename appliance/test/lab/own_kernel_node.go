package lab

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"net"
	"os"
	"strings"

	"lunar/appliance/test/lab/kernel"
	"lunar/appliance/test/lab/vdisk"
)

// PowerSwitch is a ClusterConfig.Agent, for OwnKernels, that powers its victim off.
// Restart and PowerOn boot that node again.
const PowerSwitch = "power switch"

const (
	lunSerial        = "LUNAR-LAB-0001"
	otherSerial      = "LUNAR-LAB-0002"
	defaultStateSize = 1 << 30
	nodeMiB          = 768

	// agentStub is the fence agent that a node in its own kernel sees. It hands its arguments to the
	// lab, and gets an exit status and a line of output.
	agentStub = `exec 3<>/dev/tcp/127.0.0.1/7001 && echo "$*" >&3 && read -r status text <&3 && echo "$text" && ` +
		`exit "$status"`
	agentStubAddress = "127.0.0.1:7001"
)

// equipKernel gives the node's host a kernel, with a disk for its state and its path to the LUN.
func (n *ClusterNode) equipKernel(ctx context.Context) error {
	c := n.cluster
	state, err := n.serveStateDisk(ctx)
	if err != nil {
		return err
	}
	n.state = state
	k := &ownKernel{
		name: n.Name, mib: cmp.Or(c.config.MiB, nodeMiB), disks: []*vdisk.Disk{state}, setUp: n.setUpScript(),
	}
	if n.Path.Path == lunDisk {
		if err := n.addFirstDisk(k); err != nil {
			return err
		}
	}
	if n.OtherPath != nil {
		other, err := c.serveLUN(n.Name+"-other-lun", c.other.file, otherSerial)
		if err != nil {
			return err
		}
		k.disks = append(k.disks, other)
	}
	for i, file := range c.moreLUNs {
		disk, err := c.serveLUN(fmt.Sprintf("%s-lun-%d", n.Name, i), file, fmt.Sprintf("LUNAR-LAB-%04d", 100+i))
		if err != nil {
			return err
		}
		k.disks = append(k.disks, disk)
	}
	for i := 0; i < len(c.config.Spares) && n.Disks != nil; i++ {
		if err := n.addLocalDisk(k, c.config.Spares[i]); err != nil {
			return err
		}
	}
	if c.config.Agent != "" {
		k.serve = c.serveFenceAgent
	}
	if c.config.Caches != nil {
		k.off = n.cutCaches
	}
	n.Host.giveKernel(k)
	return nil
}

// addFirstDisk gives the kernel its path to the LUN, or its local disk.
func (n *ClusterNode) addFirstDisk(k *ownKernel) (err error) {
	c := n.cluster
	if c.config.Mirror {
		if err := n.addLocalDisk(k, DiskConfig{Size: c.config.Size}); err != nil {
			return err
		}
		n.disk = n.Disks[0].Disk
		return nil
	}
	serial := lunSerial
	if c.config.Serial != nil {
		serial = *c.config.Serial
	}
	n.disk, err = c.serveLUN(n.Name+"-lun", c.lun, serial)
	k.disks = append(k.disks, n.disk)
	return err
}

func (n *ClusterNode) setUpScript() string {
	script := fmt.Sprintf("hostname %s\nmount -m -t ext4 -o noatime %s %[3]s\nchmod 700 %[3]s\n",
		n.Name, stateDisk, stateDir)
	script += "modprobe -a dummy bridge fuse\n"
	if n.cluster.config.Mirror {
		script += mirrorSetUp
	}
	if n.cluster.config.DRBD {
		script += drbdSetUp
	}
	if n.cluster.config.Family == IPv4 {
		script += "echo 1 | tee /proc/sys/net/ipv6/conf/*/disable_ipv6\n"
	}
	for _, folder := range n.Host.Hidden {
		script += "mount -t tmpfs none " + folder + "\n"
	}
	return script
}

// serveStateDisk makes a file system in memory that outlasts the node's kernel.
func (n *ClusterNode) serveStateDisk(ctx context.Context) (*vdisk.Disk, error) {
	l := n.cluster.lab
	file, err := memoryFile(cmp.Or(n.cluster.config.StateSize, defaultStateSize))
	if err != nil {
		return nil, fmt.Errorf("state disk of %s: %w", n.Name, err)
	}
	name := n.Name + "-state"
	disk, err := l.serveExt4(ctx, name, file, "-N", "1024", "-J", "size=4")
	if err != nil {
		return nil, err
	}
	if n.stateCache, err = n.cluster.newCache(name, file, 512); err != nil {
		return nil, err
	}
	disk.SetCache(n.stateCache)
	return disk, nil
}

// serveExt4 formats a file, with options of mkfs.ext4, and serves it. The lab closes the file.
func (l *Lab) serveExt4(ctx context.Context, name string, file *os.File, options ...string) (*vdisk.Disk, error) {
	l.onClose(file.Close)
	mkfs := []string{"mkfs.ext4", "-q", "-b", "4096", "-m", "0", fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), file.Fd())}
	if _, err := Run(ctx, append(mkfs, options...)...); err != nil {
		return nil, err
	}
	return l.serveDisk(name, file, name)
}

func (l *Lab) serveDisk(name string, file *os.File, serial string) (*vdisk.Disk, error) {
	d, err := vdisk.Serve(l.Path(name), file, serial)
	if err == nil {
		l.onClose(d.Close)
	}
	return d, err
}

// serveFenceAgent answers the agentStub of one kernel, until that ends.
func (c *Cluster) serveFenceAgent(ctx context.Context, m *kernel.Machine) {
	for {
		conn, err := m.Accept(ctx, agentStubAddress)
		if err != nil {
			return
		}
		c.answerFenceAgent(ctx, conn)
	}
}

func (c *Cluster) answerFenceAgent(ctx context.Context, conn net.Conn) {
	defer conn.Close() //nolint:errcheck // the stub fails without an answer
	line, err := bufio.NewReader(conn).ReadString('\n')
	if err != nil {
		return
	}
	if err := c.fence(ctx, strings.Fields(line)); err != nil {
		fmt.Fprintf(conn, "1 %q\n", err)
		return
	}
	fmt.Fprintln(conn, "0")
}

// fence runs the fence agent with the arguments off, a node and a device.
func (c *Cluster) fence(ctx context.Context, args []string) error {
	if c.config.Agent != PowerSwitch {
		_, err := Run(ctx, append([]string{c.config.Agent}, args...)...)
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, n := range c.Members() {
		if len(args) > 1 && args[0] == "off" && args[1] == n.Name {
			c.powerOffs = append(c.powerOffs, n.Name)
			n.Host.PowerOff()
			return nil
		}
	}
	return fmt.Errorf("the power switch does not understand %q", args)
}

// PowerOffs returns the victim of each call of the PowerSwitch since PowerOffs last returned.
func (c *Cluster) PowerOffs() (victims []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	victims, c.powerOffs = c.powerOffs, nil
	return victims
}

// DaemonMemory returns the resident bytes of the node's lunard, now and at their peak. It needs OwnKernels.
func (n *ClusterNode) DaemonMemory(ctx context.Context) (resident, peak int64, err error) {
	out, err := n.Run(ctx, "grep", "-E", "^Vm(HWM|RSS):", fmt.Sprintf("/proc/%d/status", n.Host.own.daemon.Load().innerPID))
	if err != nil {
		return 0, 0, err
	}
	kib := parseInts(out)
	if len(kib) != 2 {
		return 0, 0, fmt.Errorf("node %s: no memory figures in %q", n.Name, out)
	}
	return int64(kib[1]) << 10, int64(kib[0]) << 10, nil
}
