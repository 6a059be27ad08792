package main

import (
	"context"
	"fmt"
	"net/http"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/machine/maintenance"
	"lunar/appliance/machine/slot"
)

func (c nodeCommands) machineCommand() *cobra.Command {
	return c.verb("machine NODE", "Show a node's processors, memory, clock, kernel and slots",
		"lunarctl node machine node2", takes(c.nodeNames), c.showMachine)
}

func (c nodeCommands) showMachine(ctx context.Context, args []string) error {
	m, err := c.client.Machine(ctx, args[0])
	if err != nil {
		return err
	}
	if c.json {
		return c.printJSON(m)
	}
	heartbeats := m.Heartbeats
	if m.HeartbeatFallback != "" {
		heartbeats += " (" + m.HeartbeatFallback + ")"
	}
	err = c.printFields("Node", m.Node, "Version", m.Version, "Appliance", yesOrNo(m.Appliance), "System", m.System,
		"Kernel", m.Kernel, "Secure Boot", m.SecureBoot, "Heartbeats", heartbeats, "Model", m.Model,
		"CPU", fmt.Sprintf("%d x %s, load %.2f", m.CPUs, m.CPUModel, m.Load),
		"Memory", fmt.Sprintf("%s, %s available", sizeCell(m.Memory), sizeCell(m.MemoryAvailable)),
		"Booted", timeCell(m.Booted), "Time", timeCell(m.Time), "Synchronized", yesOrNo(m.Synchronized))
	if err != nil || !m.Appliance {
		return err
	}
	status := slot.Status{Text: m.SlotStatus}
	for _, s := range m.Slots {
		status.Slots = append(status.Slots, slot.Slot(s))
	}
	_, _ = fmt.Fprintln(c.out)
	return systemCommands(c).printSlots(&status)
}

func (c nodeCommands) rebootCommand() *cobra.Command {
	var force bool
	cmd := c.verb("reboot NODE [--force]", "Drain an appliance node, reboot it, and resume it afterwards",
		"lunarctl node reboot node2", takes(c.nodeNames), func(ctx context.Context, args []string) error {
			if err := c.client.RebootNode(ctx, args[0], force); err != nil {
				return err
			}
			return c.printDone("%s is rebooting", args[0])
		})
	cmd.Flags().BoolVar(&force, "force", false, forceRebootUsage)
	return cmd
}

// serveMaintenance is an agentSubject.
func (c systemCommands) serveMaintenance(_ context.Context, mux *http.ServeMux, appliance bool) {
	node := c.localNode()
	node.Client = api.NewClient(c.socket)
	maintenance.Register(mux, node, appliance)
}
