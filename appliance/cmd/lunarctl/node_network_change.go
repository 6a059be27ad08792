package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"lunar/appliance/api"
	"lunar/appliance/internal/textfile"
)

// networkEdit changes a node's settings according to a command line.
type networkEdit func(settings *api.NetworkSettings, args []string, flags *pflag.FlagSet) error

// changeCommand returns a command that reads the settings of the node args[0], edits them and applies the result.
func (c nodeNetworkCommands) changeCommand(
	use, short, example string, args []candidateFunc, edit networkEdit,
) *cobra.Command {
	cmd := c.verb(use, short, example, args, nil)
	force := cmd.Flags().Bool("force", false, "even if the change interrupts cluster, SAN or host traffic")
	within := cmd.Flags().Duration("confirm-within", 2*time.Minute, "roll back unless confirmed within this time")
	cmd.RunE = c.withClient(func(ctx context.Context, args []string) error {
		if *within <= 0 {
			return usagef("--confirm-within must be positive: every change needs a confirmation")
		}
		node := args[0]
		n, err := c.client.NodeNetwork(ctx, node)
		if err != nil {
			return err
		}
		// A read-only node has no settings to edit, and its own refusal says why.
		if err := edit(&n.Settings, args, cmd.Flags()); err != nil && n.ReadOnly == "" {
			return err
		}
		n, err = c.client.ChangeNodeNetwork(ctx, node, api.ChangeNodeNetwork{
			Settings: n.Settings, Revision: n.Revision, Seconds: int(math.Ceil(within.Seconds())), Force: *force,
		})
		if err != nil {
			return err
		}
		if n.Pending == nil {
			return c.printOne(n, "%s already has these network settings", node)
		}
		return c.printOne(n, "The change rolls back in %d s. Check that you can reach %s, then run:\n"+
			"  lunarctl node network confirm %s", n.Pending.SecondsLeft, node, node)
	})
	return cmd
}

// copyIfGiven assigns the value of a flag that is on the command line.
func copyIfGiven[T any](flags *pflag.FlagSet, name string, to *T, value T) {
	if flags.Changed(name) {
		*to = value
	}
}

// interfaceFlags holds the flags of `node network set`.
type interfaceFlags struct {
	api.InterfaceSettings
	bond   api.BondSettings
	vlan   api.VLANSettings
	routes []string
}

func (c nodeNetworkCommands) setCommand() *cobra.Command {
	var f interfaceFlags
	cmd := c.changeCommand("set NODE INTERFACE", "Configure an interface, or create a bond or VLAN",
		"lunarctl node network set n1 eno1 --address 192.0.2.10/24 --gateway 192.0.2.1\n"+
			"lunarctl node network set n1 bond0 --bond lacp --members eno2,eno3 --mtu 9000\n"+
			"lunarctl node network set n1 san --vlan 20 --parent bond0 --address 198.51.100.10/24",
		takes(c.nodeNames, noWords), f.edit)
	cmd.Long = "Settings without a flag are unchanged, and an empty value clears a list. --address turns DHCP " +
		"off,\nand --dhcp removes the static addresses and gateways, unless you use both. The members of a " +
		"bond\nlose their own settings."
	flags := cmd.Flags()
	flags.BoolVar(&f.DHCP, "dhcp", false, "get addresses from DHCP")
	flags.StringSliceVar(&f.Addresses, "address", nil, "static IPv4 or IPv6 addresses, as `ADDRESS/LENGTH`")
	flags.StringSliceVar(&f.Gateways, "gateway", nil, "the `ADDRESS` of a default gateway")
	flags.StringSliceVar(&f.routes, "route", nil, "static routes, as `SUBNET=GATEWAY`")
	flags.StringSliceVar(&f.DNS, "dns", nil, "the `ADDRESS` of a name server on this interface")
	flags.IntVar(&f.MTU, "mtu", 0, "the MTU in `BYTES`; 0 selects the default")
	flags.StringVar(&f.bond.Mode, "bond", "", "the bond's `MODE`: active-backup or lacp")
	flags.StringSliceVar(&f.bond.Members, "members", nil, "the bond's `INTERFACES`")
	flags.IntVar(&f.vlan.ID, "vlan", 0, "the VLAN's `ID`")
	flags.StringVar(&f.vlan.Parent, "parent", "", "the `INTERFACE` that carries the VLAN")
	return cmd
}

func (f *interfaceFlags) edit(settings *api.NetworkSettings, args []string, flags *pflag.FlagSet) error {
	s, _ := takeInterface(settings, args[1])
	if f.DHCP || flags.Changed("address") {
		s.DHCP = f.DHCP
		s.Addresses = f.Addresses
		if len(f.Addresses) == 0 {
			s.Gateways = nil
		}
	}
	for _, route := range f.routes {
		to, via, _ := strings.Cut(route, "=")
		f.Routes = append(f.Routes, api.StaticRoute{To: to, Via: via})
	}
	copyIfGiven(flags, "dhcp", &s.DHCP, f.DHCP)
	copyIfGiven(flags, "gateway", &s.Gateways, f.Gateways)
	copyIfGiven(flags, "route", &s.Routes, f.Routes)
	copyIfGiven(flags, "dns", &s.DNS, f.DNS)
	copyIfGiven(flags, "mtu", &s.MTU, f.MTU)
	if flags.Changed("bond") || flags.Changed("members") {
		s.Bond = cmp.Or(s.Bond, &api.BondSettings{Mode: api.BondActiveBackup})
		copyIfGiven(flags, "bond", &s.Bond.Mode, f.bond.Mode)
		copyIfGiven(flags, "members", &s.Bond.Members, f.bond.Members)
		for _, member := range s.Bond.Members {
			takeInterface(settings, member)
		}
	}
	if flags.Changed("vlan") || flags.Changed("parent") {
		s.VLAN = cmp.Or(s.VLAN, &api.VLANSettings{})
		copyIfGiven(flags, "vlan", &s.VLAN.ID, f.vlan.ID)
		copyIfGiven(flags, "parent", &s.VLAN.Parent, f.vlan.Parent)
	}
	settings.Interfaces = append(settings.Interfaces, s)
	return nil
}

// takeInterface removes an interface from the settings and returns it, or else a new interface of that name.
func takeInterface(settings *api.NetworkSettings, name string) (_ api.InterfaceSettings, found bool) {
	for i, s := range settings.Interfaces {
		if s.Name == strings.TrimSpace(name) {
			settings.Interfaces = slices.Delete(settings.Interfaces, i, i+1)
			return s, true
		}
	}
	return api.InterfaceSettings{Name: name}, false
}

func (c nodeNetworkCommands) removeCommand() *cobra.Command {
	return c.changeCommand("remove NODE INTERFACE", "Delete a bond or VLAN, or return a card to its boot settings",
		"lunarctl node network remove n1 bond0", takes(c.nodeNames, noWords),
		func(settings *api.NetworkSettings, args []string, _ *pflag.FlagSet) error {
			if _, found := takeInterface(settings, args[1]); !found {
				return api.Errorf(api.NotFound, "node %s has no settings for an interface %q", args[0], args[1])
			}
			return nil
		})
}

func (c nodeNetworkCommands) serversCommand() *cobra.Command {
	var given api.NetworkSettings
	cmd := c.changeCommand("servers NODE", "Set a node's name servers and time servers",
		"lunarctl node network servers n1 --dns 192.0.2.53 --ntp 192.0.2.123", takes(c.nodeNames),
		func(settings *api.NetworkSettings, _ []string, flags *pflag.FlagSet) error {
			copyIfGiven(flags, "dns", &settings.DNS, given.DNS)
			copyIfGiven(flags, "search", &settings.Search, given.Search)
			copyIfGiven(flags, "ntp", &settings.NTP, given.NTP)
			return nil
		})
	cmd.Flags().StringSliceVar(&given.DNS, "dns", nil, "the `ADDRESSES` of name servers")
	cmd.Flags().StringSliceVar(&given.Search, "search", nil, "DNS search `DOMAINS`")
	cmd.Flags().StringSliceVar(&given.NTP, "ntp", nil, "time `SERVERS`, by name or address")
	return cmd
}

func (c nodeNetworkCommands) applyCommand() *cobra.Command {
	cmd := c.changeCommand("apply NODE FILE", "Replace all network settings of a node in one change",
		"lunarctl node network apply n1 network.json", takes(c.nodeNames, fileNames),
		func(settings *api.NetworkSettings, args []string, _ *pflag.FlagSet) (err error) {
			if *settings, err = readNetworkSettings(args[1]); err != nil {
				return api.Errorf(api.Invalid, "cannot read network settings from %s: %v", args[1], err)
			}
			return nil
		})
	cmd.Long = "FILE holds the JSON object \"settings\" that `lunarctl node network show NODE --json` prints."
	return cmd
}

func readNetworkSettings(path string) (settings api.NetworkSettings, err error) {
	file, err := os.Open(path)
	if err != nil {
		return settings, err
	}
	defer func() { _ = file.Close() }()
	text, err := io.ReadAll(io.LimitReader(file, api.MaxBody+1))
	if len(text) > api.MaxBody {
		err = fmt.Errorf("the file exceeds %d bytes", api.MaxBody)
	}
	if err == nil {
		text, err = textfile.Decode(text)
	}
	if err != nil {
		return settings, err
	}
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.DisallowUnknownFields()
	var parsed *api.NetworkSettings
	if err := decoder.Decode(&parsed); err != nil {
		return settings, err
	}
	if parsed == nil || !json.Valid(text) {
		return settings, errors.New("the file must hold exactly one JSON object")
	}
	return *parsed, nil
}
