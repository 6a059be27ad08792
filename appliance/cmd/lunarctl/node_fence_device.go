package main

import (
	"cmp"
	"context"
	"strings"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
)

// fenceDeviceCommands implements `lunarctl node fence-device`.
type fenceDeviceCommands struct{ *cli }

func (c fenceDeviceCommands) command() *cobra.Command {
	return noun("fence-device", "The BMCs through which failed nodes are powered off",
		c.verb("list", "List the nodes with their fence devices", "lunarctl node fence-device list", nil, c.list),
		c.setCommand(),
		c.verb("test NODE", "Test a node's fence device from the other nodes; nothing is powered off",
			"lunarctl node fence-device test n2", takes(c.nodeNames), c.test),
		c.verb("remove NODE", "Remove a node's fence device",
			"lunarctl node fence-device remove n2", takes(c.nodeNames), c.remove))
}

func (c fenceDeviceCommands) list(ctx context.Context, _ []string) error {
	devices, err := c.client.FenceDevices(ctx)
	if err != nil {
		return err
	}
	return printList(c.cli, devices, "NODE TYPE ADDRESS USER VERIFIED", func(d *api.FenceDevice) []string {
		switch {
		case d.Type != "":
			return []string{d.Node, d.Type, d.Address, d.User, yesOrNo(d.Verified)}
		case d.ConfiguredAgent:
			return []string{d.Node, "lunard.toml", "", "", ""}
		}
		return []string{d.Node, "none", "", "", ""}
	})
}

func (c fenceDeviceCommands) setCommand() *cobra.Command {
	var r api.SetFenceDevice
	cmd := c.verb("set NODE --address IP --user USER", "Test a node's BMC, and store it for the cluster",
		"lunarctl node fence-device set n2 --address 192.0.2.102 --user admin", takes(c.nodeNames),
		func(ctx context.Context, args []string) (err error) {
			if r.Address == "" || r.User == "" {
				return usagef("specify the BMC's --address and --user")
			}
			if r.Password, err = c.readHidden("The BMC's password: "); err != nil {
				return err
			}
			return c.printTest(c.client.SetFenceDevice(ctx, args[0], r))
		})
	cmd.Long = "The password is read from standard input. The BMC must report the same system UUID as the node, " +
		"and the user must have the privilege to power off. A self-signed Redfish certificate is pinned; " +
		"set the device again after the certificate has changed."
	f := cmd.Flags()
	f.StringVar(&r.Type, "type", api.FenceIPMI, "ipmi or redfish")
	f.StringVar(&r.Address, "address", "", "the BMC's IP address, with an optional port")
	f.StringVar(&r.User, "user", "", "an operator or administrator of the BMC")
	f.IntVar(&r.Cipher, "cipher", 0, "IPMI's cipher suite, 3 or 17, if the BMC does not negotiate it")
	f.BoolVar(&r.Insecure, "insecure", false, "accept any TLS certificate of a Redfish BMC, instead of pinning one")
	f.BoolVar(&r.Force, "force", false, "even if the BMC's identity or the user's privilege cannot be verified")
	c.completeFlag(cmd, "type", fixedWords(api.FenceIPMI, api.FenceRedfish))
	return cmd
}

func (c fenceDeviceCommands) test(ctx context.Context, args []string) error {
	return c.printTest(c.client.TestFenceDevice(ctx, args[0]))
}

func (c fenceDeviceCommands) printTest(t api.FenceDeviceTest, err error) error {
	if err != nil {
		return err
	}
	identity := "its system UUID matches the node"
	if !t.Verified {
		identity = cmp.Or(t.Doubt, "it could not be matched to the node") // Until 0.10: a 0.8 node sends no Doubt
	}
	if t.Fingerprint != "" {
		identity += "; its certificate is pinned, with the SHA-256 fingerprint " + t.Fingerprint
	}
	return c.printOne(t, "the BMC of %s answers %s: the power is %s, and %s",
		t.Node, strings.Join(t.From, ", "), t.Power, identity)
}

func (c fenceDeviceCommands) remove(ctx context.Context, args []string) error {
	if err := c.client.RemoveFenceDevice(ctx, args[0]); err != nil {
		return err
	}
	return c.printDone("%s has no fence device now", args[0])
}
