package main

import (
	"context"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
	"lunar/internal/clock"
)

// verificationPoll is how often `volume mirror verify` asks whether the comparison has ended.
const verificationPoll = time.Second

// mirrorCommands implements `lunarctl volume mirror`.
type mirrorCommands struct{ *cli }

func (c mirrorCommands) command() *cobra.Command {
	return noun("mirror", "Manage the copies of a mirrored volume", c.addCommand(), c.replaceCommand(),
		c.verb("cancel-replace VOLUME", "Cancel a replacement; the copy stays on its old disk",
			"lunarctl volume mirror cancel-replace Volume1", takes(c.volumeNames), c.cancelReplace),
		c.verb("remove VOLUME NODE", "Remove a node's copy; the volume continues with the rest",
			"lunarctl volume mirror remove Volume1 node2", takes(c.volumeNames, c.nodeNames), c.remove),
		c.useCommand(), c.verifyCommand(),
		c.verb("limit VOLUME BANDWIDTH|default", "Limit the bandwidth of resyncs and verifications",
			"lunarctl volume mirror limit Volume1 200MiB", takes(c.volumeNames, fixedWords("default")), c.limit))
}

// parseMirrorDisk parses NODE:DEVICE. A device's path may contain colons, and a node's name has no slash.
func parseMirrorDisk(text string) (api.MirrorDisk, error) {
	node, device, _ := strings.Cut(text, ":")
	if node == "" || device == "" || strings.Contains(node, "/") {
		return api.MirrorDisk{}, usagef("%q is not NODE:DEVICE, such as node1:/dev/nvme1n1", text)
	}
	return api.MirrorDisk{Node: node, Device: device}, nil
}

// setDisks stores the arguments of `volume add` in r: one device, or the two disks of a mirror.
func setDisks(r *api.AddVolume, args []string) error {
	if len(args) == 1 {
		if disk, err := parseMirrorDisk(args[0]); err == nil && strings.HasPrefix(disk.Device, "/") {
			return usagef("a mirror needs a second NODE:DEVICE; for a shared disk, give only its path: %s", disk.Device)
		}
		r.Device = args[0]
		return nil
	}
	for _, text := range args {
		disk, err := parseMirrorDisk(text)
		if err != nil {
			return err
		}
		r.Mirror = append(r.Mirror, disk)
	}
	return nil
}

func (c mirrorCommands) printCopies(v api.Volume, err error) error {
	return firstError(err, func() error { return c.printOne(v, "%s: %s", v.Name, display.CopiesCell(&v)) })
}

// newDiskCommand returns a command that overwrites a disk.
func (c mirrorCommands) newDiskCommand(
	verb, short, example string,
	send func(*api.Client, context.Context, string, api.AddMirrorCopy) (api.Volume, error),
) *cobra.Command {
	var r api.AddMirrorCopy
	cmd := c.verb(verb+" VOLUME NODE:DEVICE [--force] [--take-over]", short, example, takes(c.volumeNames, noWords),
		func(ctx context.Context, args []string) (err error) {
			if r.MirrorDisk, err = parseMirrorDisk(args[1]); err != nil {
				return err
			}
			return c.printCopies(send(c.client, ctx, args[0], r))
		})
	cmd.Flags().BoolVar(&r.Force, "force", false, "erase the data on the device")
	cmd.Flags().BoolVar(&r.TakeOver, "take-over", false, takeOverHelp)
	return cmd
}

func (c mirrorCommands) addCommand() *cobra.Command {
	cmd := c.newDiskCommand("add", "Add a second or third copy; it resyncs in the background",
		"lunarctl volume mirror add Volume1 node3:/dev/nvme1n1", (*api.Client).AddMirrorCopy)
	cmd.Long = cmd.Short + ". To replace a server, add a copy on the new one,\n" +
		"and remove the old copy once the new one is current."
	return cmd
}

func (c mirrorCommands) replaceCommand() *cobra.Command {
	cmd := c.newDiskCommand("replace", "Move a node's copy to another of its disks",
		"lunarctl volume mirror replace Volume1 node2:/dev/nvme2n1", (*api.Client).ReplaceMirrorDisk)
	cmd.Long = cmd.Short + ". The new disk is filled in the background. The old disk stays in use\n" +
		"until then, so the volume keeps its redundancy, and is then released."
	return cmd
}

func (c mirrorCommands) cancelReplace(ctx context.Context, args []string) error {
	return c.printCopies(c.client.CancelMirrorReplacement(ctx, args[0]))
}

func (c mirrorCommands) remove(ctx context.Context, args []string) error {
	return c.printCopies(c.client.RemoveMirrorCopy(ctx, args[0], args[1]))
}

func (c mirrorCommands) useCommand() *cobra.Command {
	var r api.UseMirrorCopy
	cmd := c.verb("use VOLUME NODE [--accept-loss]", "Bring a volume online from a copy that may lack writes",
		"lunarctl volume mirror use Volume1 node2 --accept-loss", takes(c.volumeNames, c.nodeNames),
		func(ctx context.Context, args []string) error {
			r.Node = args[1]
			return c.printCopies(c.client.UseMirrorCopy(ctx, args[0], r))
		})
	cmd.Long = "Bring a volume online from a copy that may lack writes, if the current copies are permanently lost. " +
		"Without\n--accept-loss, the command changes nothing and says which writes may be missing."
	cmd.Flags().BoolVar(&r.AcceptLoss, "accept-loss", false, "give up the writes that only other copies have")
	return cmd
}

func (c mirrorCommands) verifyCommand() *cobra.Command {
	var noWait bool
	cmd := c.verb("verify VOLUME [--no-wait]", "Compare the copies, while the volume is in use",
		"lunarctl volume mirror verify Volume1", takes(c.volumeNames),
		func(ctx context.Context, args []string) error {
			v, err := c.client.VerifyMirror(ctx, args[0])
			switch {
			case err != nil:
				return err
			case noWait:
				return c.printOne(v, "%s: the verification has started; `lunarctl volume show %s` shows the result",
					v.Name, v.Name)
			}
			return c.awaitVerification(ctx, &v)
		})
	cmd.Long = "Compare the copies, while the volume is in use. It repairs unreadable sectors from another copy. " +
		"The exit\nstatus is 1 if the copies differ, or if none can read some data. The verification continues if this\n" +
		"command is interrupted."
	cmd.Flags().BoolVar(&noWait, "no-wait", false, "return once the verification has started")
	return cmd
}

func (c mirrorCommands) awaitVerification(ctx context.Context, v *api.Volume) error {
	for v.Mirror != nil && v.Mirror.Verification != nil {
		if !v.Mirror.Verification.Finished.IsZero() {
			return c.printVerification(v)
		}
		if err := clock.Sleep(ctx, verificationPoll); err != nil {
			return err
		}
		now, err := c.client.Volume(ctx, v.Name)
		if err != nil {
			return err
		}
		v = &now.Volume
	}
	return api.Errorf(api.Failed, "the verification of %s was canceled", v.Name).
		WithHint("`lunarctl volume show %s` shows its copies", v.Name)
}

func (c mirrorCommands) printVerification(v *api.Volume) error {
	const hint = "`lunarctl status` shows what to do"
	switch result, unreadable := v.Mirror.Verification, v.Mirror.DamageText(api.DamageUnreadable); {
	case result.Different > 0:
		return api.Errorf(api.Failed, "the copies of %s differ in %s", v.Name, api.RoundSize(result.Different)).
			WithHint(hint)
	case unreadable != "":
		return api.Errorf(api.Failed, "no copy of %s can read %s", v.Name, unreadable).WithHint(hint)
	case result.Repaired > 0:
		return c.printOne(v, "%s: the copies are equal, after the repair of %s that a disk could not read", v.Name,
			api.RoundSize(result.Repaired))
	}
	return c.printOne(v, "%s: the copies are equal", v.Name)
}

func (c mirrorCommands) limit(ctx context.Context, args []string) (err error) {
	var r api.SetResyncLimit
	if args[1] != "default" {
		if r.Bandwidth, err = api.ParseBandwidth(args[1]); err != nil || r.Bandwidth == 0 {
			return usagef("%q is not a limit: use default, or bytes per second, such as 200MiB", args[1])
		}
	}
	v, err := c.client.SetResyncLimit(ctx, args[0], r)
	switch {
	case err != nil:
		return err
	case r.Bandwidth == 0:
		return c.printOne(v, "%s: resyncs have the default limit", v.Name)
	}
	return c.printOne(v, "%s: resyncs are limited to %s", v.Name, bandwidthCell(r.Bandwidth))
}
