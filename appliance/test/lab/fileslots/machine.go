// Package fileslots turns the nodes of a lab into appliances whose slots are files.
//
// lunard, the machine agent and `lunarctl system confirm` are the real programs. This package stands in for GRUB and
// systemd: a reboot stops the three processes, chooses a slot and starts them again. The agent and the confirmation
// find only the scripts of their machine's folder on PATH, so they cannot reach the host's services.
package fileslots

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"lunar/appliance/machine/agent"
	"lunar/appliance/machine/slot"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/clock"
)

// FirstVersion is the version of a new machine.
const FirstVersion = "1.0"

const (
	slotSize    = 8 << 20
	blockOffset = 32 << 10 // of GRUB's variables
	blockSize   = 1024
)

const systemctl = `case $1 in
reboot) : >"$LUNAR_SLOT_ROOT/reboot" ;;
show) echo ActiveState=active ;;
esac`

// hideHost keeps the host's configuration and sockets from an agent that takes the machine for an appliance.
// The empty network state stands in for lunar-configure.service.
const hideHost = `for folder in /run /var/lib /etc; do mount -t tmpfs none $folder; done
mkdir /run/lunar-appliance
echo {} >/run/lunar-appliance/network.json
exec "$@"`

// A machine with its own kernel cannot change the host's configuration, and has these instead.
const (
	ownAgentSocket = "/run/lunar-agent.sock"
	ownStateDir    = "/var/lib/lunar-lab"
	ownSetUp       = `mkdir -p /run/lunar-appliance; echo {} >/run/lunar-appliance/network.json; exec "$@"`
	// ownSlots moves the slots to the state disk, because the lab's folder refuses direct I/O there.
	ownSlots = `for name in a b; do truncate -s "$2" "$3/slot-$name"; ln -sf "$3/slot-$name" "$1/$name"; done`
)

// Options describe a machine.
type Options struct {
	Package bool // it is a package installation
	// Kernel is the node's host if that has its own kernel. The agent then runs there, and a reboot is a real one.
	Kernel *lab.Host
	// BeforeBoot, if not nil, runs while the machine is down. It returns additional kernel arguments.
	BeforeBoot func(version string) string
}

// Machine is a node with its agent.
type Machine struct {
	Root    string
	Reboots atomic.Int32 // that have begun

	lab      *lab.Lab
	node     *lab.Lunard
	options  Options
	services []*lab.Process
}

// Start restarts the named node as a machine, which then reboots on request until the test ends.
func Start(ctx context.Context, t *testing.T, l *lab.Lab, node *lab.Lunard, name string, o Options) *Machine {
	t.Helper()
	m := &Machine{Root: l.Path(name + "-root"), lab: l, node: node, options: o}
	node.Env = append(node.Env, m.agentSocket())
	state := l.Path(name + "-state")
	if o.Kernel != nil {
		state = ownStateDir
	}
	labtest.Check(t, errors.Join(
		m.Write(slot.DefaultDir+"/a", make([]byte, slotSize)), m.Write(slot.DefaultDir+"/b", make([]byte, slotSize)),
		m.storeVariables(map[string]string{"default": "a", "a": FirstVersion}), m.Script("systemctl", systemctl),
		os.MkdirAll(m.Root+"/var/lib", 0o700), os.Symlink(state, m.Root+"/var/lib/lunar")))
	labtest.Check(t, m.reboot(ctx))
	var watching sync.WaitGroup
	t.Cleanup(watching.Wait)
	ended := t.Context()
	watching.Go(func() {
		for clock.Sleep(ended, 200*time.Millisecond) == nil {
			if os.Remove(m.Root+"/reboot") != nil {
				continue
			}
			m.Reboots.Add(1)
			if err := m.reboot(ctx); err != nil && ended.Err() == nil {
				t.Errorf("reboot of %s: %v", name, err)
			}
		}
		m.killServices()
	})
	return m
}

// Write creates a file of the machine.
func (m *Machine) Write(path string, data []byte) error {
	return errors.Join(os.MkdirAll(filepath.Dir(m.Root+path), 0o700), os.WriteFile(m.Root+path, data, 0o700))
}

// Script installs a shell script as a program of the machine.
func (m *Machine) Script(name, text string) error {
	return m.Write("/bin/"+name, []byte("#!/bin/sh\n"+text+"\n"))
}

func (m *Machine) agentSocket() string {
	if m.options.Kernel != nil {
		return agent.SocketVariable + "=" + ownAgentSocket
	}
	return agent.SocketVariable + "=" + m.Root + "/agent"
}

// Ctl returns the command line of lunarctl on this machine.
func (m *Machine) Ctl(args ...string) []string {
	appliance := "LUNAR_APPLIANCE=1"
	if m.options.Package {
		appliance = "LUNAR_APPLIANCE="
	}
	ctl := []string{
		"env", "PATH=" + m.Root + "/bin", slot.RootVariable + "=" + m.Root, m.agentSocket(), appliance,
		filepath.Join(m.node.Bin, "lunarctl"),
	}
	if m.options.Kernel != nil {
		return slices.Concat([]string{"sh", "-ec", ownSetUp, "sh"}, ctl, args)
	}
	hidden := []string{"unshare", "--mount", "sh", "-ec", hideHost, "sh"}
	return slices.Concat(hidden, ctl, []string{"--socket", m.node.Socket}, args)
}

func (m *Machine) killServices() {
	for _, p := range m.services {
		p.Kill()
	}
	m.services = nil
}

func (m *Machine) startService(ctx context.Context, verb string) error {
	if h := m.options.Kernel; h != nil { // the service ends with the kernel
		_, err := h.Start(ctx, m.Ctl("system", verb)...)
		return err
	}
	p, err := m.lab.Start(m.Ctl("system", verb)...)
	if err == nil {
		m.services = append(m.services, p)
	}
	return err
}

func (m *Machine) startAgent(ctx context.Context) error {
	h := m.options.Kernel
	if h != nil {
		if err := h.PowerOn(ctx); err != nil {
			return err
		}
		if _, err := h.Shell(ctx, ownSlots, m.Root+slot.DefaultDir, strconv.Itoa(slotSize), ownStateDir); err != nil {
			return err
		}
	}
	if err := m.startService(ctx, "agent"); err != nil {
		return err
	}
	return lab.Poll(time.Minute, func() (err error) {
		if h != nil {
			_, err = h.Shell(ctx, "test -S "+ownAgentSocket)
		} else {
			_, err = os.Stat(m.Root + "/agent")
		}
		return err
	})
}

func (m *Machine) reboot(ctx context.Context) error {
	if err := m.node.StopWithin(2 * time.Minute); err != nil {
		return err
	}
	m.killServices()
	if h := m.options.Kernel; h != nil && m.Reboots.Load() > 0 {
		if _, err := h.Shell(ctx, "sync"); err != nil {
			return err
		}
		h.PowerOff()
	}
	name, version, err := m.chooseSlot()
	if err != nil {
		return err
	}
	arguments := "lunar.slot=" + name
	if m.options.BeforeBoot != nil {
		arguments += " " + m.options.BeforeBoot(version)
	}
	return errors.Join(
		m.Write("/proc/cmdline", []byte(arguments)), m.Write("/proc/sys/kernel/random/boot_id", []byte(rand.Text())),
		os.RemoveAll(m.Root+slot.DefaultDir+"/rebooting"), os.RemoveAll(m.Root+"/agent"), m.startAgent(ctx),
		m.node.Start(ctx), m.startService(ctx, "confirm"))
}

// chooseSlot does what images/grub.cfg does.
func (m *Machine) chooseSlot() (name, version string, _ error) {
	data, err := os.ReadFile(m.Root + slot.DefaultDir + "/env")
	if err != nil {
		return "", "", err
	}
	variables := map[string]string{}
	for line := range strings.Lines(string(data[blockOffset:])) {
		if key, value, ok := strings.Cut(strings.TrimSpace(line), "="); ok {
			variables[strings.TrimPrefix(key, "lunar_")] = value
		}
	}
	name = variables["default"]
	if left, _ := strconv.Atoi(variables["left"]); left > 0 {
		name = variables["try"]
		variables["left"] = strconv.Itoa(left - 1)
	} else if variables["try"] != "" {
		variables["failed"] = variables["try"]
		variables["try"] = ""
	}
	return name, variables[name], m.storeVariables(variables)
}

func (m *Machine) storeVariables(variables map[string]string) error {
	data := append(make([]byte, blockOffset), "# GRUB Environment Block\n"...)
	for key, value := range variables {
		data = fmt.Appendf(data, "lunar_%s=%s\n", key, value)
	}
	return m.Write(slot.DefaultDir+"/env", append(data, strings.Repeat("#", blockOffset+blockSize-len(data))...))
}
