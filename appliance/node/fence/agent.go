package fence

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"lunar/appliance/config"
	"lunar/appliance/internal/rootcmd"
	"lunar/appliance/internal/secret"
	"lunar/appliance/internal/webproxy"
)

// AgentOptions configures the fence agents. An agent must exit 0 only when the node can no longer write to the device.
type AgentOptions struct {
	// Devices configures a standard agent for each of these nodes.
	Devices []config.FenceDevice
	// Stored has the devices of the nodes that Devices lacks. It may be nil.
	Stored StoredDevices
	// Command is a custom agent for all other nodes, which is run as `COMMAND… off NODE DEVICE`. It may ignore its
	// arguments, so it is never run for any other purpose.
	Command []string
	Timeout time.Duration // of one run; 0 is DefaultAgentTimeout
	Socket  string        // of the service that runs agents; "" runs them as child processes
}

// DefaultAgentTimeout is that of Pacemaker's stonith-timeout.
const DefaultAgentTimeout = time.Minute

// agentLogInterval is the shortest time between two log records about the failures of one fencing.
const agentLogInterval = time.Minute

// Configured reports whether lunard.toml has an agent for any node.
func (o AgentOptions) Configured() bool { return len(o.Command)+len(o.Devices) > 0 }

// Covers reports whether lunard.toml has an agent for the node.
func (o AgentOptions) Covers(node string) bool { return len(o.Command) > 0 || o.deviceOf(node) != nil }

// programs returns the distinct programs of all agents.
func (o AgentOptions) programs() (all []string) {
	if len(o.Command) > 0 {
		all = append(all, o.Command[0])
	}
	for _, d := range o.Devices {
		if !slices.Contains(all, d.Agent) {
			all = append(all, d.Agent)
		}
	}
	return all
}

func (o AgentOptions) withTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, cmp.Or(o.Timeout, DefaultAgentTimeout))
}

// find checks that a program can be started where agents run.
func (o AgentOptions) find(ctx context.Context, program string) error {
	ctx, cancel := o.withTimeout(ctx)
	defer cancel()
	return rootcmd.Runner{Socket: o.Socket}.Find(ctx, program)
}

// agentCall is one invocation of an agent.
type agentCall struct {
	command  rootcmd.Command
	name     string // describes the call without the configured arguments, which may hold secrets
	password string // is removed from the output
}

// run runs an agent once. The agent and its children are killed at the timeout or when ctx ends.
func (o AgentOptions) run(ctx context.Context, call agentCall) (rootcmd.Result, error) {
	ctx, cancel := o.withTimeout(ctx)
	defer cancel()
	call.command.Env = webproxy.Bypass() // the service may have the variables from systemd's DefaultEnvironment
	result, err := rootcmd.Runner{Socket: o.Socket}.Run(ctx, call.command)
	result.Output = secret.Hide(result.Output, call.password)
	if err != nil {
		return result, fmt.Errorf("%s: %w", call.name, errors.Join(ctx.Err(), err))
	}
	return result, nil
}

func noAgentError(node string) error {
	return fmt.Errorf("no fence agent is configured for node %s: run `lunarctl node fence-device set`, "+
		"or add it to fence.devices and restart lunard", node)
}

type agentDriver struct {
	noRegistration
	opts   AgentOptions
	device string
	log    *slog.Logger
}

func openAgent(ctx context.Context, o Options) (*agentDriver, error) {
	a := &agentDriver{opts: o.Agent, device: o.Device, log: o.Log.With("volume", o.Volume)}
	if !a.opts.Configured() && a.opts.Stored == nil {
		return nil, errors.New("fencing by agent: no command is configured")
	}
	if a.opts.Timeout < 0 {
		return nil, fmt.Errorf("fencing by agent: the timeout is %v: use 0 or more", a.opts.Timeout)
	}
	for _, program := range a.opts.programs() {
		if _, err := exec.LookPath(program); err == nil {
			continue
		}
		if err := a.opts.find(ctx, program); err != nil { // the service also sees /root and /home
			return nil, fmt.Errorf("fencing by agent: %w", err)
		}
	}
	return a, nil
}

// fence runs the victim's agent until it succeeds or ctx ends.
func (a *agentDriver) fence(ctx context.Context, v Victim) (Proof, error) {
	var wait time.Duration
	var logged time.Time
	for {
		proof, err := a.run(ctx, v)
		if err == nil {
			return proof, nil
		}
		if ctx.Err() == nil && time.Since(logged) >= agentLogInterval {
			logged = time.Now()
			a.log.Warn("the fence agent has failed; retrying", "node", v.Name, "error", err)
		}
		if backOff(ctx, &wait) != nil {
			return Proof{}, errors.Join(ctx.Err(), err)
		}
	}
}

// run makes one attempt to fence the victim.
func (a *agentDriver) run(ctx context.Context, v Victim) (Proof, error) {
	stored, err := a.opts.storedDevice(ctx, v.Name)
	if err != nil {
		return Proof{}, err
	}
	if stored != nil {
		return a.opts.powerOff(ctx, v, stored)
	}
	call, err := a.offCall(v.Name)
	if err != nil {
		return Proof{}, err
	}
	return a.opts.prove(ctx, call)
}

// prove runs an agent whose success proves that a node is fenced.
func (o AgentOptions) prove(ctx context.Context, call agentCall) (Proof, error) {
	if result, err := o.run(ctx, call); err != nil {
		return Proof{}, fmt.Errorf("%w: %s", err, cmp.Or(result.Output, "it printed nothing"))
	}
	return Proof{Detail: call.name + ": exit 0"}, nil
}

// offCall returns the call of the agent that lunard.toml has for a node.
func (a *agentDriver) offCall(node string) (agentCall, error) {
	if d := a.opts.deviceOf(node); d != nil {
		return standardCall(d, actionOff)
	}
	if len(a.opts.Command) == 0 {
		return agentCall{}, noAgentError(node)
	}
	return agentCall{
		command: rootcmd.Command{Args: slices.Concat(a.opts.Command, []string{actionOff, node, a.device})},
		name:    fmt.Sprintf("%s off %s %s", filepath.Base(a.opts.Command[0]), node, a.device),
	}, nil
}

func (a *agentDriver) describe() string {
	if !a.opts.Configured() {
		return "agent: a failed node is powered off through its fence device"
	}
	return fmt.Sprintf("agent: %s powers a failed node off or cuts its path; the agent's result is trusted",
		strings.Join(a.opts.programs(), " or "))
}
