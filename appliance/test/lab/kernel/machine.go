package kernel

import (
	"bytes"
	"context"
	_ "embed" // init.sh
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Executable is the kernel's program, of the package user-mode-linux.
const Executable = "linux.uml"

// rootEnv names a folder from appliance/test/uml.sh, whose kernel is booted in place of the installed kernel.
const rootEnv = "LUNAR_UML"

func executable() string {
	if root := os.Getenv(rootEnv); root != "" {
		return filepath.Join(root, "usr", "bin", Executable)
	}
	return Executable
}

const (
	bootLimit = 2 * time.Minute
	bootPoll  = 50 * time.Millisecond
)

//go:embed init.sh
var initScript string

// Config describes a kernel.
type Config struct {
	// Namespace is a network namespace of ip-netns(8) that no other running kernel has.
	Namespace string
	// Dir is a folder for the kernel's own files.
	Dir string
	// Console is the file for the kernel's messages.
	Console string
	MiB     int
	// Disks are sockets of vhost-user-blk. They become /dev/vda and so on.
	Disks []string
	// Taps are tap devices in Namespace. They become vec1 and so on, and are down.
	Taps []string
	// Shared are folders of this machine that the kernel's programs can write. What one kernel has
	// closed, another sees when it opens it.
	Shared []string
	// Pinned keeps the kernel on one processor of this machine. Each system call passes from one of its
	// processes to another and back, which is quicker there, above all on a busy machine.
	Pinned bool
	// ClockAhead is by how much the kernel's time of day is ahead of this machine's, in whole seconds.
	ClockAhead time.Duration
}

// Machine is a kernel from its boot to its end. It also ends with this process. Its methods may be
// called from several goroutines.
type Machine struct {
	config    Config
	cmd       *exec.Cmd
	running   context.Context //nolint:containedctx // ends when all of the kernel's processes have
	suspended atomic.Bool
}

// Boot starts a kernel and waits until it runs programs. The caller must call PowerOff.
func Boot(ctx context.Context, c Config) (*Machine, error) {
	if err := errors.Join(c.raiseMappingLimit(), c.writeInit(), c.makeAgentTap(ctx)); err != nil {
		return nil, fmt.Errorf("boot a kernel: %w", err)
	}
	console, err := os.Create(c.Console)
	if err != nil {
		return nil, fmt.Errorf("boot a kernel: %w", err)
	}
	defer console.Close() //nolint:errcheck // the kernel has its own descriptor
	running, ended := context.WithCancel(context.Background())
	m := &Machine{config: c, running: running, cmd: exec.Command("nsenter", c.arguments()...)}
	m.cmd.Env, m.cmd.Stdout, m.cmd.Stderr = append(os.Environ(), "TMPDIR="+c.memoryDir()), console, console
	started := make(chan error)
	go m.run(started, ended)
	if err := <-started; err != nil {
		return nil, fmt.Errorf("boot a kernel: %w", err)
	}
	if err := m.awaitAgent(ctx); err != nil {
		m.PowerOff()
		text, _ := os.ReadFile(c.Console)
		return nil, fmt.Errorf("boot a kernel: %s\n%s", err.Error(), text) // no ErrOff: it has never been on
	}
	go m.repeatTimer()
	return m, nil
}

// run starts and awaits the kernel on one locked thread, whose end sends the parent-death signal. A
// kernel is many processes. As the first of a PID namespace, its main one takes the others with it.
func (m *Machine) run(started chan<- error, ended func()) {
	defer ended()
	runtime.LockOSThread()
	m.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL, Cloneflags: syscall.CLONE_NEWPID}
	var err error
	if m.config.Pinned {
		err = pinThread()
	}
	if err == nil {
		err = m.cmd.Start()
	}
	started <- err
	if err == nil {
		_ = m.cmd.Wait()
	}
}

func (m *Machine) awaitAgent(ctx context.Context) error {
	for deadline := time.Now().Add(bootLimit); ; time.Sleep(bootPoll) {
		attempt, cancel := context.WithTimeout(ctx, 4*bootPoll)
		conn, err := m.dial(attempt)
		cancel()
		if err == nil {
			return conn.Close()
		}
		if text, _ := os.ReadFile(m.config.Console); bytes.Contains(text, []byte("Kernel panic")) {
			return errors.New("it has panicked") // as the first process of its namespace, it cannot abort
		}
		if errors.Is(err, ErrOff) || ctx.Err() != nil || time.Now().After(deadline) {
			return err
		}
	}
}

func (c *Config) writeInit() error {
	modulesDir := os.Getenv(rootEnv) + "/usr/lib/uml/modules"
	releases, _ := os.ReadDir(modulesDir)
	if len(releases) != 1 {
		return fmt.Errorf("%s does not hold one kernel's modules: run appliance/test/packages.sh client", modulesDir)
	}
	agent, err := os.Executable()
	if err != nil {
		return err
	}
	script := fmt.Sprintf("#!/bin/sh\nagent=%s tick=%d ahead=%d modules=%s release=%s address=%s/24\nset -- %s\n%s",
		quote(agent), tickLength(), c.ClockAhead/time.Second, quote(modulesDir), quote(releases[0].Name()),
		agentAddress, quote(c.Shared...), initScript)
	return errors.Join(os.MkdirAll(c.Dir, 0o700), os.WriteFile(filepath.Join(c.Dir, "init"), []byte(script), 0o700))
}

// quote makes words of the shell.
func quote(words ...string) string {
	var out []string
	for _, w := range words {
		out = append(out, "'"+strings.ReplaceAll(w, "'", `'\''`)+"'")
	}
	return strings.Join(out, " ")
}

// agentMAC is known in advance, so that no call waits for ARP after a boot or a long stop.
const agentMAC = "02:00:00:00:00:02"

// makeAgentTap makes the agent's network, unless an earlier boot has.
func (c *Config) makeAgentTap(ctx context.Context) error {
	if exec.CommandContext(ctx, "ip", "-n", c.Namespace, "link", "show", agentTap).Run() == nil {
		return nil
	}
	ip := exec.CommandContext(ctx, "ip", "-n", c.Namespace, "-batch", "-")
	ip.Stdin = strings.NewReader(fmt.Sprintf("tuntap add %[1]s mode tap vnet_hdr\naddress add %s/24 dev %[1]s\n"+
		"link set %[1]s up\nneighbour add %[3]s lladdr %s dev %[1]s\n", agentTap, hostAddress, agentAddress, agentMAC))
	if out, err := ip.CombinedOutput(); err != nil {
		return fmt.Errorf("the agent's network: %w: %s", err, out)
	}
	return nil
}

// arguments returns those of nsenter(1).
func (c *Config) arguments() []string {
	const virtioBlock = 2
	args := []string{
		"--net=/run/netns/" + c.Namespace, executable(), fmt.Sprintf("mem=%dM", c.MiB),
		"log_buf_len=1M", // tests count messages, and the default of 16 KiB soon drops some
		"rootfstype=hostfs", "ro",
		"devtmpfs.mount=0", "init=" + filepath.Join(c.Dir, "init"), "con=null", "con0=null,fd:1", "loglevel=5",
		"printk.time=1", "uml_dir=" + c.Dir, fmt.Sprintf("umid=%d", time.Now().UnixNano()%1e9),
	}
	for i, tap := range append([]string{agentTap + ",mac=" + agentMAC}, c.Taps...) {
		args = append(args, fmt.Sprintf("vec%d:transport=tap,gro=1,ifname=%s", i, tap)) // large segments need gro
	}
	for _, socket := range c.Disks {
		args = append(args, fmt.Sprintf("virtio_uml.device=%s:%d", socket, virtioBlock))
	}
	return args
}

// memoryDir returns where the kernel's memory is a file. It executes from there.
func (c *Config) memoryDir() string {
	const inMemory = "/dev/shm"
	var fs unix.Statfs_t
	err := unix.Statfs(inMemory, &fs)
	if err != nil || fs.Flags&unix.ST_NOEXEC != 0 || int64(fs.Bavail)*fs.Bsize>>20 < int64(c.MiB) {
		return c.Dir
	}
	return inMemory
}

// PID returns the ID of the kernel's main process on this machine.
func (m *Machine) PID() int { return m.cmd.Process.Pid }

// Off reports whether the kernel has ended.
func (m *Machine) Off() bool { return m.running.Err() != nil }

// PowerOff kills the kernel and waits until all its processes are gone.
func (m *Machine) PowerOff() {
	_ = m.cmd.Process.Kill()
	<-m.running.Done()
}

// Suspend stops the kernel. Its clocks go on, and its disks finish what they were asked for. The
// program that was running computes up to its next system call.
func (m *Machine) Suspend() {
	m.suspended.Store(true)
	_ = m.cmd.Process.Signal(syscall.SIGSTOP)
}

// Resume undoes Suspend.
func (m *Machine) Resume() {
	_ = m.cmd.Process.Signal(syscall.SIGCONT)
	m.suspended.Store(false)
}

// Suspended reports whether the kernel is stopped.
func (m *Machine) Suspended() bool { return m.suspended.Load() }
