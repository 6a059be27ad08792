package main

import (
	"context"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
)

var hostSystems = []string{"linux", "proxmox", "esxi", "windows"}

const adoptUsage = "take over this `TARGET`, with its disks and CHAP, after a restore or a failover"

// hostAccessCommands implements the verbs that `lunarctl host` and `lunarctl host-group` share.
type hostAccessCommands struct {
	*cli
	kind, member string

	noun, exampleName, exampleMember string        // for the examples
	names, members                   candidateFunc // members may be nil

	change  func(*api.Client, context.Context, string, api.ChangeMembers) error
	remove  func(*api.Client, context.Context, string) error
	setCHAP func(*api.Client, context.Context, string, api.SetCHAP) error
	mapDisk func(*api.Client, context.Context, string, api.Map) (api.HostDisk, error)
	// disks returns the object's own disks, and the disks that a host has through its group.
	disks func(ctx context.Context, name string) (own, shared []api.HostDisk, err error)
}

// example returns the example of a verb. Each of rest is a further word.
func (c *hostAccessCommands) example(verb string, rest ...string) string {
	return strings.Join(append([]string{"lunarctl", c.noun, verb, c.exampleName}, rest...), " ")
}

func (c *hostAccessCommands) verbs() []*cobra.Command {
	chap := c.chapVerb("NAME", c.example("chap", "--user", c.exampleName, "<secret.txt"), c.names, c.setCHAP)
	chap.Long = chap.Short + ".\n\n" +
		"A host's account protects only the host's own disks. The disks of a group use the group's account."
	return []*cobra.Command{c.setCommand(), chap, c.mapCommand(), c.unmapCommand(), c.instructionsCommand(),
		c.verb("delete NAME", "Delete a "+c.kind+" that has no disks", c.example("delete"), takes(c.names), c.delete)}
}

func (c *hostAccessCommands) setCommand() *cobra.Command {
	var r api.ChangeMembers
	cmd := c.verb("set NAME [--add NAME] [--remove NAME] [--force]", "Add or remove "+c.member+"s",
		c.example("set", "--add", c.exampleMember), takes(c.names),
		func(ctx context.Context, args []string) error {
			if len(r.Add)+len(r.Remove) == 0 {
				return usagef("give --add or --remove")
			}
			if err := c.change(c.client, ctx, args[0], r); err != nil {
				return err
			}
			return c.printDone("%s %s is changed", c.kind, args[0])
		})
	cmd.Flags().StringSliceVar(&r.Add, "add", nil, c.member+"s that gain access to the disks")
	cmd.Flags().StringSliceVar(&r.Remove, "remove", nil, c.member+"s that lose access to the disks")
	cmd.Flags().BoolVar(&r.Force, "force", false, "end the sessions of removed "+c.member+"s; their I/O fails")
	if c.members != nil {
		c.completeFlag(cmd, "add", c.members)
		c.completeFlag(cmd, "remove", c.members)
	}
	return cmd
}

func (c *hostAccessCommands) delete(ctx context.Context, args []string) error {
	err := c.remove(c.client, ctx, args[0])
	if api.CodeOf(err) == api.NotFound {
		return c.printDone("there is no %s %s: nothing to delete", c.kind, args[0])
	}
	return firstError(err, func() error { return c.printDone("%s %s is deleted", c.kind, args[0]) })
}

func (c *hostAccessCommands) mapCommand() *cobra.Command {
	return c.mapVerb("NAME", "Give a disk to a "+c.kind, c.example("map", "Volume1/vm1.img"), c.names,
		func(ctx context.Context, name string, r api.Map) error {
			d, err := c.mapDisk(c.client, ctx, name, r)
			if err != nil {
				return err
			}
			return c.printOne(d, "%s %s has %s as LUN %d of %s", c.kind, name, d.Image, d.Number, d.Target)
		})
}

func (c *hostAccessCommands) unmapCommand() *cobra.Command {
	var force bool
	cmd := c.verb("unmap NAME VOLUME/PATH[@SNAPSHOT] [--force]", "Take a disk from a "+c.kind+"; the image stays",
		c.example("unmap", "Volume1/vm1.img"), takes(c.names, c.mappableNames),
		func(ctx context.Context, args []string) error {
			own, _, err := c.disks(ctx, args[0])
			if err != nil {
				return err
			}
			own = slices.DeleteFunc(own, func(d api.HostDisk) bool { return d.Image != args[1] })
			if len(own) == 0 {
				return api.Errorf(api.NotFound, "%s is not mapped directly to %s %s", args[1], c.kind, args[0])
			}
			for i := range own {
				if err := c.client.UnmapImage(ctx, own[i].Target, own[i].Number, args[1], force); err != nil {
					return err
				}
			}
			return c.printDone("%s is unmapped from %s %s", args[1], c.kind, args[0])
		})
	cmd.Flags().BoolVar(&force, "force", false, "even if hosts are logged in; they lose the disk")
	return cmd
}

func (c *hostAccessCommands) instructionsCommand() *cobra.Command {
	var system string
	var portals []string
	cmd := c.verb("instructions NAME [--os OS] [--portal ADDRESS]",
		"Print the commands that connect a host, with multipath",
		c.example("instructions", "--os", "proxmox"), takes(c.names),
		func(ctx context.Context, args []string) error {
			system = strings.ToLower(system)
			if !slices.Contains(hostSystems, system) {
				return usagef("--os: use one of %s", strings.Join(hostSystems, ", "))
			}
			return c.instructions(ctx, args[0], system, portals)
		})
	cmd.Flags().StringVar(&system, "os", "linux", "operating system: "+strings.Join(hostSystems, ", "))
	cmd.Flags().StringSliceVar(&portals, "portal", nil, "addresses to connect to (default: those of all nodes)")
	c.completeFlag(cmd, "os", fixedWords(hostSystems...))
	return cmd
}

func (c *hostAccessCommands) instructions(ctx context.Context, name, system string, portals []string) error {
	own, shared, err := c.disks(ctx, name)
	if err != nil {
		return err
	}
	disks := slices.CompactFunc(slices.Concat(own, shared), func(a, b api.HostDisk) bool { return a.Target == b.Target })
	if len(disks) == 0 {
		return api.Errorf(api.Refused, "%s %s has no disks", c.kind, name).WithHint("map a disk first")
	}
	steps := []api.ConnectionStep{}
	for i := range disks {
		guides, err := c.client.ConnectionGuides(ctx, disks[i].Target, portals)
		if err != nil {
			return err
		}
		for _, g := range guides {
			if g.OS == system {
				steps = append(steps, g.Steps...)
			}
		}
	}
	if c.json {
		return c.printJSON(steps)
	}
	for _, s := range steps {
		for _, line := range slices.Concat([]string{"# " + s.Text}, s.Lines, []string{""}) {
			if _, err := display.Fprintf(c.out, "%s\n", line); err != nil {
				return err
			}
		}
	}
	return nil
}

// printHostDetails prints the fields and the disks of a host or a group, each followed by an empty line.
func (c *cli) printHostDetails(disks []api.HostDisk, fields ...string) error {
	if err := c.printFields(fields...); err != nil {
		return err
	}
	_, _ = display.Fprintf(c.out, "\n")
	err := printList(c, disks, "LUN IMAGE SIZE STATE CHAP TARGET", func(d *api.HostDisk) []string {
		return []string{strconv.Itoa(int(d.Number)), d.Image, sizeCell(d.Size), lunState(&d.LUN), d.CHAPUser, d.Target}
	})
	_, _ = display.Fprintf(c.out, "\n")
	return err
}

func chapCell(c *api.CHAP) string {
	switch {
	case c == nil:
		return "no"
	case c.MutualUser != "":
		return c.User + ", mutual as " + c.MutualUser
	}
	return c.User
}
