package lab

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"lunar/appliance/api"
)

// Lunard is a node: lunard with a state folder, a socket, a configuration and ports of its own.
// Kill, Stop and Start keep all of these, so that a restart is what an operator would see.
type Lunard struct {
	Address string
	Ports   []int
	// ConfigPath is the value for lunard --config, Socket that for lunarctl --socket.
	ConfigPath, Socket string
	// Bin is the folder of lunard and lunarctl. Changing it before Start upgrades the node.
	Bin string
	// Env is added to the environment at the next Start.
	Env []string
	// Process is the running daemon; Start replaces it.
	*Process

	lab  *Lab
	name string
	host *Host
}

// Config describes a node. The zero value gives one portal on a free port.
type Config struct {
	Name    string // of the node and its files; "" is "lab"
	Host    *Host  // nil is the lab's own namespace
	Address string // of the portals; "" is 127.0.0.1
	Portals int    // 0 is 1
	Port    int    // of the first portal, if it is free
	Bin     string // folder of its programs; "" is the lab's
	Extra   string // added to the configuration file
}

// Lunard starts a node.
func (l *Lab) Lunard(ctx context.Context, c Config) (*Lunard, error) {
	ports, err := freePorts(max(c.Portals, 1))
	if err != nil {
		return nil, err
	}
	n := &Lunard{Address: cmp.Or(c.Address, "127.0.0.1"), Ports: ports, lab: l, name: cmp.Or(c.Name, "lab"), host: c.Host,
		Bin: cmp.Or(c.Bin, l.Bin)}
	n.ConfigPath, n.Socket = n.path("lunard.toml"), n.path("sock")
	if c.Port != 0 && (c.Host != nil || portIsFree(n.Address, c.Port)) {
		ports[0] = c.Port
	}
	if c.Host.hasKernel() {
		if err := c.Host.forward(n.Socket, daemonSocket); err != nil {
			return nil, err
		}
	}
	config := n.config() + c.Extra
	if l.NoReadCache {
		if config, err = WithoutReadCache(ctx, n.Bin, config); err != nil {
			return nil, err
		}
	}
	if err := os.WriteFile(n.ConfigPath, []byte(config), 0o600); err != nil {
		return nil, fmt.Errorf("lunard: %w", err)
	}
	err = n.Start(ctx)
	return n, err
}

// path returns the path of one of the node's files in the lab's folder.
func (n *Lunard) path(name string) string { return n.lab.Path(n.name + "-" + name) }

func (n *Lunard) config() string {
	portals := make([]string, len(n.Ports))
	for i, port := range n.Ports {
		portals[i] = strconv.Quote(net.JoinHostPort(n.Address, strconv.Itoa(port)))
	}
	state, socket := n.path("state"), n.Socket
	if n.host.hasKernel() {
		state, socket = stateDir, daemonSocket
	}
	return fmt.Sprintf(`state_dir = %q
socket = %q

[node]
name = %q

[metrics]
listen = ""

[iscsi]
portals = [%s]
`, state, socket, n.name, strings.Join(portals, ", "))
}

// Start starts the daemon and waits for its READY notification. It may follow Stop or Kill.
func (n *Lunard) Start(ctx context.Context) error {
	argv := []string{filepath.Join(n.Bin, "lunard"), "--config", n.ConfigPath}
	if n.host.hasKernel() {
		p, err := n.host.startDaemon(ctx, argv, n.Env)
		if p != nil {
			n.Process = p
		}
		return err
	}
	ready, err := listenNotify(n.path("notify"))
	if err != nil {
		return err
	}
	defer ready.Close() //nolint:errcheck // nothing is lost
	env := append(n.lab.daemonEnv(), "NOTIFY_SOCKET="+n.path("notify"))
	n.Process, err = n.lab.startWith(append(env, n.Env...), n.host.command(argv...)...)
	if err != nil {
		return err
	}
	n.lab.addDaemon(n.Process)
	if err := awaitReady(ctx, ready, n.Process); err != nil {
		return fmt.Errorf("lunard: %w\n%s", err, n.Log())
	}
	return nil
}

// daemonEnv returns what the lab adds to the environment of every lunard.
func (l *Lab) daemonEnv() (env []string) {
	if l.FinishDelay != 0 {
		env = append(env, "LUNAR_FINISH_DELAY="+l.FinishDelay.String())
	}
	if l.LayoutMemory != 0 {
		env = append(env, fmt.Sprint("LUNAR_LAYOUT_MEMORY=", l.LayoutMemory))
	}
	if l.DefragmentDelay != 0 {
		env = append(env, "LUNAR_DEFRAGMENT_DELAY="+l.DefragmentDelay.String())
	}
	return append(env, l.DaemonEnv...)
}

// Ctl runs lunarctl against the node and returns what it printed.
func (n *Lunard) Ctl(ctx context.Context, args ...string) (string, error) {
	return n.CtlInput(ctx, "", args...)
}

// CtlInput is Ctl with input on lunarctl's standard input.
func (n *Lunard) CtlInput(ctx context.Context, input string, args ...string) (string, error) {
	argv := append([]string{filepath.Join(n.Bin, "lunarctl"), "--socket", n.Socket}, args...)
	return RunInput(ctx, input, argv...)
}

// Script runs lunarctl once per line, words split at spaces, up to the first failure.
func (n *Lunard) Script(ctx context.Context, lines ...string) error {
	for _, line := range lines {
		if _, err := n.Ctl(ctx, strings.Fields(line)...); err != nil {
			return err
		}
	}
	return nil
}

// UseReflinks gives a volume's new snapshots the reflink format, which is the only format of older releases. The node
// should be the volume's coordinator, since other nodes learn of the setting a moment later.
func (n *Lunard) UseReflinks(ctx context.Context, volume string) error {
	client := api.NewClient(n.Socket)
	defer client.Close()
	version, err := client.Version(ctx)
	if err != nil || !slices.Contains(version.Features, api.FeatureCopyBeforeWrite) {
		return err
	}
	_, err = client.SetSnapshotFormat(ctx, volume, api.SetSnapshotFormat{Format: api.FormatReflink})
	return err
}

// Export returns the URLs of a LUN at each of the node's portals.
func (n *Lunard) Export(iqn string, lun int) *Export {
	return newExport(n.Process, n.Address, iqn, lun, n.Ports...)
}

// ServeImage formats device as Volume1 and exports a new image of that size on it as LUN 0 of iqn.
func (n *Lunard) ServeImage(ctx context.Context, device, size, iqn string) (*Export, error) {
	return n.ServeImageOn(ctx, "Volume1", device, size, iqn)
}

// ServeImageOn is ServeImage with another name for the volume.
func (n *Lunard) ServeImageOn(ctx context.Context, volume, device, size, iqn string) (*Export, error) {
	image := volume + "/disk.img"
	err := n.Script(ctx,
		"volume add "+device+" --name "+volume+" --format xfs",
		"image create "+image+" --size "+size,
		"target create "+iqn,
		"target allow "+iqn+" all", // earlier releases lack --allow
		"target map "+iqn+" "+image+" --lun 0")
	if err != nil {
		return nil, err
	}
	return n.Export(iqn, 0), nil
}

// Reinstall kills a daemon on the shared kernel, and starts it again without its state.
func (n *Lunard) Reinstall(ctx context.Context) error {
	n.Kill()
	if err := os.RemoveAll(n.path("state")); err != nil {
		return err
	}
	return n.Start(ctx)
}

// CreateOpenTarget makes a target that admits every initiator, on a node of any release.
func CreateOpenTarget(ctx context.Context, c *api.Client, name string) (api.Target, error) {
	t, err := c.CreateTarget(ctx, name)
	if err != nil || !t.Restricted {
		return t, err
	}
	return t, c.Allow(ctx, name, api.AllInitiators)
}

// MapAsLUN0 maps an image as LUN 0, even if a deleted target of that name had another disk there.
func MapAsLUN0(ctx context.Context, c *api.Client, target, image string) error {
	order := api.Map{Image: image, LUN: new(uint16(0))}
	_, err := c.Map(ctx, target, order)
	if e, ok := errors.AsType[*api.Error](err); ok && strings.Contains(e.Hint, "--reuse") { // earlier releases lack it
		order.Reuse = true
		_, err = c.Map(ctx, target, order)
	}
	return err
}
