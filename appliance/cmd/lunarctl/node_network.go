package main

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
	"lunar/internal/clock"
)

// nodeNetworkCommands implements `lunarctl node network`.
type nodeNetworkCommands struct{ *cli }

func (c nodeNetworkCommands) command() *cobra.Command {
	return noun("network", "A node's addresses, bonds, VLANs, routes, DNS and NTP",
		c.verb("show NODE", "Show a node's links and network settings",
			"lunarctl node network show n1", takes(c.nodeNames), c.show),
		c.setCommand(), c.removeCommand(), c.serversCommand(), c.applyCommand(),
		c.verb("confirm NODE", "Keep the pending network change",
			"lunarctl node network confirm n1", takes(c.nodeNames), c.confirm),
		c.verb("rollback NODE", "Undo the pending network change now",
			"lunarctl node network rollback n1", takes(c.nodeNames), c.rollBack))
}

func (c nodeNetworkCommands) show(ctx context.Context, args []string) error {
	n, err := c.client.NodeNetwork(ctx, args[0])
	if err != nil {
		return err
	}
	if c.json {
		return c.printJSON(n)
	}
	if err := c.printTable("INTERFACE KIND CARRIER MBIT/S MTU MAC ADDRESSES DETAILS",
		display.Rows(n.Links, linkRow)); err != nil {
		return err
	}
	var fields []string
	for _, settings := range n.Settings.Interfaces {
		fields = append(fields, settings.Name, interfaceSummary(settings))
	}
	fields = append(fields, "DNS", strings.Join(n.Settings.DNS, ", "), "Search", strings.Join(n.Settings.Search, ", "),
		"NTP", strings.Join(n.Settings.NTP, ", "), "Read-only", n.ReadOnly, "Problem", n.Problem)
	if p := n.Pending; p != nil {
		fields = append(fields, "Pending",
			fmt.Sprintf("these settings roll back in %d s unless confirmed", p.SecondsLeft))
	}
	if r := n.RolledBack; r != nil {
		fields = append(fields, "Rolled back", timeCell(r.Time)+": "+r.Reason)
	}
	_, _ = fmt.Fprintln(c.out)
	return c.printFields(fields...)
}

func linkRow(l *api.NetworkLink) []string {
	speed, details := "", linkTopology(l.Bond, l.VLAN)
	if l.Speed > 0 {
		speed = strconv.Itoa(l.Speed)
	}
	if l.MemberOf != "" {
		details = append(details, "member of "+l.MemberOf)
	}
	if l.MemberState != "" {
		details = append(details, l.MemberState)
	}
	return []string{l.Name, l.Kind, yesOrNo(l.Carrier), speed, strconv.Itoa(l.MTU),
		l.MAC, strings.Join(l.Addresses, ","),
		strings.Join(details, ", ")}
}

func linkTopology(bond *api.BondSettings, vlan *api.VLANSettings) []string {
	switch {
	case bond != nil:
		return []string{bond.Mode + " bond of " + strings.Join(bond.Members, " ")}
	case vlan != nil:
		return []string{fmt.Sprintf("VLAN %d on %s", vlan.ID, vlan.Parent)}
	}
	return nil
}

func interfaceSummary(s api.InterfaceSettings) string {
	parts := append(linkTopology(s.Bond, s.VLAN), s.Addresses...)
	if s.DHCP {
		parts = append(parts, "DHCP")
	} else if len(s.Addresses) == 0 {
		parts = append(parts, "no address")
	}
	for _, gateway := range s.Gateways {
		parts = append(parts, "gateway "+gateway)
	}
	for _, r := range s.Routes {
		parts = append(parts, strings.TrimSuffix("route "+r.To+" via "+r.Via, " via "))
	}
	for _, server := range s.DNS {
		parts = append(parts, "DNS "+server)
	}
	if s.MTU > 0 {
		parts = append(parts, "MTU "+strconv.Itoa(s.MTU))
	}
	return strings.Join(parts, ", ")
}

// pending returns the node's pending change, or an error that says what became of the latest change.
func (c nodeNetworkCommands) pending(ctx context.Context, node string) (*api.PendingNetworkChange, error) {
	n, err := c.client.NodeNetwork(ctx, node)
	switch {
	case err != nil || n.Pending != nil:
		return n.Pending, err
	case n.RolledBack != nil:
		return nil, api.Errorf(api.Refused, "the network change was rolled back: %s", n.RolledBack.Reason)
	}
	return nil, api.Errorf(api.NotFound, "node %s has no pending network change", node)
}

// confirm waits until the change is in effect. The node bounds the wait by rolling the change back.
func (c nodeNetworkCommands) confirm(ctx context.Context, args []string) error {
	change, err := c.pending(ctx, args[0])
	if err != nil {
		return err
	}
	for now := change; !now.Applied; {
		if err := clock.Sleep(ctx, time.Second/2); err != nil {
			return err
		}
		if now, err = c.pending(ctx, args[0]); err != nil {
			return err
		}
	}
	if err := c.client.ConfirmNodeNetwork(ctx, args[0], change.ID); err != nil {
		return err
	}
	return c.printDone("The network change of %s is confirmed", args[0])
}

func (c nodeNetworkCommands) rollBack(ctx context.Context, args []string) error {
	change, err := c.pending(ctx, args[0])
	if err != nil {
		return err
	}
	if err := c.client.RollBackNodeNetwork(ctx, args[0], change.ID); err != nil {
		return err
	}
	return c.printDone("%s is returning to its previous network settings", args[0])
}
