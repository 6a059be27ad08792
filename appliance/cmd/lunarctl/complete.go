package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/internal/terminal"
)

// completeTimeout keeps a shell responsive when the node is not.
const completeTimeout = 2 * time.Second

// candidateFunc returns the completions for an argument, given the arguments before it.
type candidateFunc func(ctx context.Context, before []string) ([]string, error)

// fixedWords completes from a constant list.
func fixedWords(words ...string) candidateFunc {
	return func(context.Context, []string) ([]string, error) { return words, nil }
}

var (
	noWords   = fixedWords() // for a new name or free text
	fileNames candidateFunc  // nil: the shell completes file names
)

// takes lists the completion of each argument of a command.
func takes(args ...candidateFunc) []candidateFunc { return args }

// argumentNames returns the words of a command's usage that precede its flags.
func argumentNames(cmd *cobra.Command) []string {
	words := strings.Fields(cmd.Use)[1:]
	for i, word := range words {
		if strings.HasPrefix(strings.TrimPrefix(word, "["), "-") {
			return words[:i]
		}
	}
	return words
}

// completeArguments completes each argument by its position. The last one repeats if the usage ends it with "...".
func (c *cli) completeArguments(positions ...candidateFunc) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
		at := len(args)
		if names := argumentNames(cmd); len(names) > 0 && strings.Contains(names[len(names)-1], "...") {
			at = min(at, len(names)-1)
		}
		if at >= len(positions) {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return c.candidates(cmd, positions[at], args)
	}
}

// completeFlag completes the values of a flag that cmd has declared.
func (c *cli) completeFlag(cmd *cobra.Command, name string, values candidateFunc) {
	if cmd.Flags().Lookup(name) == nil {
		panic(cmd.Name() + " has no flag --" + name)
	}
	// Only a second completion for the flag fails, and the first one stays.
	_ = cmd.RegisterFlagCompletionFunc(name,
		func(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
			return c.candidates(cmd, values, args)
		})
}

// completeObjectFlags completes the flags that name the same kind of object in every command, unless the command has
// given them another completion.
func (c *cli) completeObjectFlags(cmd *cobra.Command) {
	for name, values := range map[string]candidateFunc{
		"volume": c.volumeNames, "image": c.imageNames, "target": c.targetNames, "node": c.nodeNames,
	} {
		if cmd.Flags().Lookup(name) != nil {
			c.completeFlag(cmd, name, values)
		}
	}
}

// candidates calls values with a timeout. It returns nothing if the node is unreachable.
func (c *cli) candidates(
	cmd *cobra.Command, values candidateFunc, before []string,
) ([]string, cobra.ShellCompDirective) {
	if values == nil {
		return nil, cobra.ShellCompDirectiveDefault
	}
	if c.connect(cmd) != nil {
		return nil, cobra.ShellCompDirectiveError
	}
	ctx, cancel := context.WithTimeout(cmd.Context(), completeTimeout)
	defer cancel()
	found, err := values(ctx, before)
	if err != nil {
		return nil, cobra.ShellCompDirectiveError
	}
	found = slices.DeleteFunc(slices.Clone(found), func(word string) bool { // a shell would show them as they are
		word = strings.Replace(word, "\t", " ", 1) // before a description
		return terminal.Escape(word) != word
	})
	if len(found) > 0 && strings.HasSuffix(found[0], "/") {
		return found, cobra.ShellCompDirectiveNoFileComp | cobra.ShellCompDirectiveNoSpace
	}
	return found, cobra.ShellCompDirectiveNoFileComp
}

func (c *cli) volumeNames(ctx context.Context, _ []string) ([]string, error) {
	return namesOf(c.client.Volumes(ctx))(func(v *api.Volume) string { return v.Name })
}

// volumePrefixes returns "VOLUME/" for each volume, as the start of a new image's name.
func (c *cli) volumePrefixes(ctx context.Context, _ []string) ([]string, error) {
	return namesOf(c.client.Volumes(ctx))(func(v *api.Volume) string { return v.Name + "/" })
}

// sameVolumePrefix returns "VOLUME/" of the image in the previous argument.
func (c *cli) sameVolumePrefix(_ context.Context, before []string) ([]string, error) {
	volume, _, err := api.SplitImage(before[len(before)-1])
	return []string{volume + "/"}, err
}

func (c *cli) imageNames(ctx context.Context, _ []string) ([]string, error) {
	return namesOf(c.client.Images(ctx, ""))(func(i *api.Image) string { return i.Name() })
}

func (c *cli) snapshotNames(ctx context.Context, _ []string) ([]string, error) {
	return namesOf(c.client.SnapshotEntries(ctx, ""))((*api.Snapshot).FullName)
}

// mappableNames returns the names of all images, including those in snapshots.
func (c *cli) mappableNames(ctx context.Context, _ []string) ([]string, error) {
	images, err := c.imageNames(ctx, nil)
	if err != nil {
		return nil, err
	}
	snapshots, err := c.snapshotNames(ctx, nil)
	return append(images, snapshots...), err
}

// snapshotsOfImage returns the other snapshots of the image in the first argument.
func (c *cli) snapshotsOfImage(ctx context.Context, before []string) ([]string, error) {
	volume, path, _, err := api.SplitSnapshot(before[0])
	if err != nil {
		return nil, err
	}
	all, err := c.client.SnapshotEntries(ctx, volume)
	var out []string
	for i := range all {
		if all[i].Path == path && all[i].FullName() != before[0] {
			out = append(out, all[i].FullName())
		}
	}
	return out, err
}

// snapshotsOfVolume returns the snapshot names of the volume in the first argument.
func (c *cli) snapshotsOfVolume(ctx context.Context, before []string) ([]string, error) {
	if len(before) == 0 {
		return nil, nil
	}
	return namesOf(c.client.SnapshotEntries(ctx, before[0]))(func(s *api.Snapshot) string { return s.Name })
}

func (c *cli) targetNames(ctx context.Context, _ []string) ([]string, error) {
	return namesOf(c.client.Targets(ctx))(func(t *api.Target) string { return t.Name })
}

// lunNumbers returns the LUNs of the target in the first argument, each with its image.
func (c *cli) lunNumbers(ctx context.Context, before []string) ([]string, error) {
	t, err := c.findTarget(ctx, before[0])
	if err != nil {
		return nil, err
	}
	return namesOf(t.LUNs, nil)(func(l *api.LUN) string { return fmt.Sprintf("%d\t%s", l.Number, l.Image) })
}

// initiatorNames returns the initiators that are logged in to any node, and "all".
func (c *cli) initiatorNames(ctx context.Context, _ []string) ([]string, error) {
	all, err := c.client.Sessions(ctx)
	return namesOf(append(all.Sessions, api.Session{Initiator: "all"}), err)(func(s *api.Session) string { return s.Initiator })
}

func (c *cli) nodeNames(ctx context.Context, _ []string) ([]string, error) {
	return namesOf(c.client.Nodes(ctx))(func(n *api.Node) string { return n.Name })
}

func (c *cli) networkNames(ctx context.Context, _ []string) ([]string, error) {
	n, err := c.client.Networks(ctx)
	return namesOf(n.Networks, err)(func(n *api.Network) string { return n.Name })
}

func (c *cli) webUserNames(ctx context.Context, _ []string) ([]string, error) {
	return namesOf(c.client.WebUsers(ctx))(func(u *api.WebUser) string { return u.Name })
}

func namesOf[T any](values []T, err error) func(func(*T) string) ([]string, error) {
	return func(name func(*T) string) ([]string, error) {
		names := make([]string, len(values))
		for i := range values {
			names[i] = name(&values[i])
		}
		return names, err
	}
}

func (c *cli) hostNames(ctx context.Context, _ []string) ([]string, error) {
	all, err := c.client.Hosts(ctx)
	return namesOf(all.Hosts, err)(func(h *api.Host) string { return cmp.Or(h.Name, h.Initiator) })
}

func (c *cli) hostGroupNames(ctx context.Context, _ []string) ([]string, error) {
	all, err := c.client.Hosts(ctx)
	return namesOf(all.Groups, err)(func(g *api.HostGroup) string { return g.Name })
}
