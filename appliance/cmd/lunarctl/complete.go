package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"lunar/appliance/api"
	"lunar/appliance/internal/terminal"
)

// completeTimeout keeps a shell responsive when the node is not.
const completeTimeout = 2 * time.Second

// shellCompleter implements shell completion.
type shellCompleter struct{ *cli }

// candidateFunc returns the completions for an argument, given the arguments before it. A nil
// candidateFunc lets the shell complete file names.
type candidateFunc func(ctx context.Context, before []string) ([]string, error)

// fixedWords completes from a constant list.
func fixedWords(words ...string) candidateFunc {
	return func(context.Context, []string) ([]string, error) { return words, nil }
}

// arguments returns, for each command, the completions of its positional arguments.
func (c shellCompleter) arguments() map[string][]candidateFunc {
	volume, image, snapshot, target, node := c.volumeNames, c.imageNames, c.snapshotNames, c.targetNames, c.nodeNames
	host, group := c.hostNames, c.hostGroupNames
	none, replica := fixedWords(), c.replicaNames
	return map[string][]candidateFunc{
		"volume show": {volume}, "volume rename": {volume, none}, "volume redirect": {volume, fixedWords("on", "off")},
		"volume move": {volume}, "volume grow": {volume}, "volume approve": {volume},
		"volume set": {volume}, "volume replace": {volume, nil},
		"volume repair": {volume}, "volume eject": {volume}, "volume online": {volume}, "volume offline": {volume},
		"volume add": {nil, none}, "volume mirror add": {volume, none}, "volume mirror remove": {volume, node},
		"volume mirror use": {volume, node}, "volume mirror verify": {volume},
		"volume mirror replace": {volume, none}, "volume mirror cancel-replace": {volume},
		"volume mirror limit": {volume, fixedWords("default")},
		"image list":          {volume}, "image show": {image}, "image create": {c.volumePrefixes}, "image resize": {image}, "image delete": {image},
		"image rename": {image, c.sameVolumePrefix}, "image clone": {c.mappableNames, c.sameVolumePrefix}, "image hook": {image},
		"image import": {nil, c.volumePrefixes}, "image export": {c.mappableNames, nil},
		"image limit": {image}, "image limits": {volume},
		"image recovered": {volume}, "image recover": {volume, c.sameVolumePrefix},
		"snapshot list": {volume}, "snapshot create": {image}, "snapshot delete": {snapshot}, "snapshot revert": {snapshot},
		"snapshot diff": {snapshot, c.snapshotsOfImage}, "backup delete": {image}, "backup prune": {volume},
		"backup begin": {volume}, "backup end": {volume}, "backup run": {volume}, "backup points": {volume}, "backup restore": {image},
		"backup verify": {volume}, "backup exempt": {image},
		"backup pin": {volume}, "backup unpin": {volume}, "backup map": {image}, "backup unmap": {none},
		"target show": {target}, "target delete": {target}, "target map": {target, c.mappableNames}, "target unmap": {target, c.lunNumbers},
		"target allow": {target, c.initiatorNames}, "target chap": {target}, "target offer": {target}, "target create": {none},
		"target restrict": {target}, "session end": {none},
		"image move": {image, c.volumePrefixes}, "image moves": {volume}, "volume drain": {volume},
		"host create": {none}, "host set": {host}, "host chap": {host}, "host delete": {host},
		"host map": {host, c.mappableNames}, "host unmap": {host, c.mappableNames}, "host instructions": {host},
		"host-group create": {none}, "host-group show": {group}, "host-group set": {group}, "host-group chap": {group},
		"host-group map": {group, c.mappableNames}, "host-group unmap": {group, c.mappableNames},
		"host-group delete": {group}, "host-group instructions": {group},
		"host show": {c.hostNames}, "host forget-paths": {c.hostNames}, "node forget-paths": {node},
		"node san connect": {none}, "node san disconnect": {none},
		"node fence-device set": {node}, "node fence-device test": {node}, "node fence-device remove": {node},
		"job show": {c.jobIDs}, "job wait": {c.jobIDs}, "job cancel": {c.jobIDs},
		"node network show": {node}, "node network set": {node, none}, "node network remove": {node, none},
		"node network servers": {node}, "node network apply": {node, nil},
		"node network confirm": {node}, "node network rollback": {node},
		"schedule create": {none, fixedWords(api.TaskSnapshot, api.TaskBackup, api.TaskVerify,
			api.TaskCheck, api.TaskRepair, api.TaskTrim, api.TaskDatabase, api.TaskVerifyMirror), volume},
		"schedule show": {c.scheduleNames}, "schedule set": {c.scheduleNames}, "schedule run": {c.scheduleNames},
		"schedule pause": {c.scheduleNames}, "schedule resume": {c.scheduleNames}, "schedule delete": {c.scheduleNames},
		"replica create": {none, volume}, "replica show": {replica}, "replica set": {replica}, "replica run": {replica},
		"replica pause": {replica}, "replica resume": {replica}, "replica test": {replica}, "replica seed": {replica},
		"replica failover": {replica}, "replica release": {replica}, "replica delete": {replica},
		"replica pin": {replica, c.replicaPoints}, "replica unpin": {replica, c.replicaPoints},
		"replica verify":  {replica},
		"replica confirm": {replica}, "snapshot measure": {volume}, "snapshot convert": {volume},
		"node show": {node}, "node drain": {node}, "node resume": {node}, "node evict": {node},
		"node fence":      {node},
		"network set":     {c.networkNames},
		"web user passwd": {c.webUserNames}, "web user remove": {c.webUserNames}, "web user add": {none},
		"token create": {none}, "token revoke": {c.tokenNames}, "profile set": {profileNames}, "profile remove": {profileNames},
		"history image": {image}, "history volume": {volume}, "history host": {c.hostNames},
		"history capacity": {volume}, "web user reset-totp": {c.webUserNames},
		"alert acknowledge": {c.problemKeys}, "alert mute": {c.problemKeys}, "alert unmute": {c.silencedProblems},
		"alert add": {none}, "alert test": {c.alertChannelNames}, "alert remove": {c.alertChannelNames},
		"backup destination add": {none, none}, "backup destination test": {c.destinationNames},
		"backup destination remove": {c.destinationNames}, "backup destination purge": {none},
		"site token": {none}, "site pair": {none},
		"site show": {c.siteNames}, "site set": {c.siteNames}, "site remove": {c.siteNames},
		"cluster join": {none}, "cluster save": {nil}, "cluster restore": {nil}, "node rename": {node, none},
		"node machine": {node}, "node reboot": {node}, "update start": {nil}, "support bundle": {nil},
		"system update": {nil}, "system bundle": {nil, nil}, "system files show": {none},
	}
}

// variadicCommands are the commands whose last argument may be repeated.
var variadicCommands = map[string]bool{"snapshot create": true, "schedule create": true, "replica create": true}

// flagValues returns the completions of flags, keyed by "FLAG" or "COMMAND FLAG".
func (c shellCompleter) flagValues() map[string]candidateFunc {
	return map[string]candidateFunc{
		"volume add format": fixedWords("xfs", "ext4"), "format": fixedWords("raw", "qcow2", "vdi", "vhd", "vhdx", "vmdk"),
		"volume": c.volumeNames, "image": c.imageNames, "defragment": c.imageNames, "target": c.targetNames, "node": c.nodeNames,
		"volume approve node":        c.nodeNames,
		"volume move to":             c.nodeNames,
		"volume drain to":            c.volumeNames,
		"network set live-migration": fixedWords("on", "auto"),

		"node san connect protocol": fixedWords(api.SANISCSI, api.SANNVMeTCP), "node san connect target": fixedWords(),
		"node fence-device set type": fixedWords(api.FenceIPMI, api.FenceRedfish),

		"replica create site": c.siteNames, "replica create to": fixedWords(), "replica test point": c.replicaPoints,
		"replica set site": c.siteNames, "replica set to": fixedWords(),
		"replica failover point": c.replicaPoints, "replica delete point": c.replicaPoints,

		"os": fixedWords(hostSystems...), "host-group create host": c.hostNames,
		"host-group set add": c.hostNames, "host-group set remove": c.hostNames,

		"history image since": fixedWords(), "history volume since": fixedWords(), "history host since": fixedWords(),

		"network set role":  fixedWords(api.RoleNone, api.RoleClient, api.RoleCluster, api.RoleClusterAndClient),
		"token create role": fixedWords(api.TokenRoles()...),
		"web user add role": fixedWords(api.WebAdmin, api.WebReadOnly),
		"by":                fixedWords(string(api.ByIOPS), string(api.ByBandwidth), string(api.ByLatency)), "since": c.snapshotsOfVolume,
		"alert add type": fixedWords(alertTypes...), "alert add tls": fixedWords(api.MailStartTLS, api.MailTLS, api.MailPlain),
		"alert add level": fixedWords(string(api.HealthWarning), string(api.HealthCritical)), "alert add to": fixedWords(),
		"volume grow auto": fixedWords("on", "off"), "volume set allow-unfenced": fixedWords("on", "off"),
		"volume set auto-defragment": fixedWords("on", "off"),
		"volume set snapshot-format": fixedWords("reflink", "copy-before-write"),
		"log since":                  fixedWords("10m", "1h", "24h"), "naa": fixedWords(api.NewNAA),
	}
}

// register sets up shell completion for a command's arguments and flags.
func (c shellCompleter) register(cmd *cobra.Command, path string) {
	positions := c.arguments()[path]
	cmd.ValidArgsFunction = func(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
		at := len(args)
		if variadicCommands[path] {
			at = min(at, len(positions)-1)
		}
		if at >= len(positions) {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return c.candidates(cmd, positions[at], args)
	}
	flags := c.flagValues()
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		values := flags[path+" "+f.Name]
		if values == nil {
			values = flags[f.Name]
		}
		if values != nil {
			c.completeFlag(cmd, f.Name, values)
		}
	})
}

func (c shellCompleter) completeFlag(cmd *cobra.Command, name string, values candidateFunc) {
	_ = cmd.RegisterFlagCompletionFunc(name, func(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
		return c.candidates(cmd, values, args)
	})
}

// candidates calls values with a timeout. It returns nothing if the node is unreachable.
func (c shellCompleter) candidates(cmd *cobra.Command, values candidateFunc, before []string) ([]string, cobra.ShellCompDirective) {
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
	if len(found) > 0 && found[0][len(found[0])-1] == '/' {
		return found, cobra.ShellCompDirectiveNoFileComp | cobra.ShellCompDirectiveNoSpace
	}
	return found, cobra.ShellCompDirectiveNoFileComp
}

func (c shellCompleter) volumeNames(ctx context.Context, _ []string) ([]string, error) {
	return namesOf(c.client.Volumes(ctx))(func(v *api.Volume) string { return v.Name })
}

// volumePrefixes returns "VOLUME/" for each volume, as the start of a new image's name.
func (c shellCompleter) volumePrefixes(ctx context.Context, _ []string) ([]string, error) {
	return namesOf(c.client.Volumes(ctx))(func(v *api.Volume) string { return v.Name + "/" })
}

// sameVolumePrefix returns "VOLUME/" of the image in the previous argument.
func (c shellCompleter) sameVolumePrefix(_ context.Context, before []string) ([]string, error) {
	volume, _, err := api.SplitImage(before[len(before)-1])
	return []string{volume + "/"}, err
}

func (c shellCompleter) imageNames(ctx context.Context, _ []string) ([]string, error) {
	return namesOf(c.client.Images(ctx, ""))(func(i *api.Image) string { return i.Name() })
}

func (c shellCompleter) snapshotNames(ctx context.Context, _ []string) ([]string, error) {
	return namesOf(c.client.SnapshotEntries(ctx, ""))((*api.Snapshot).FullName)
}

// mappableNames returns the names of all images, including those in snapshots.
func (c shellCompleter) mappableNames(ctx context.Context, _ []string) ([]string, error) {
	images, err := c.imageNames(ctx, nil)
	if err != nil {
		return nil, err
	}
	snapshots, err := c.snapshotNames(ctx, nil)
	return append(images, snapshots...), err
}

// snapshotsOfImage returns the other snapshots of the image in the first argument.
func (c shellCompleter) snapshotsOfImage(ctx context.Context, before []string) ([]string, error) {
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
func (c shellCompleter) snapshotsOfVolume(ctx context.Context, before []string) ([]string, error) {
	if len(before) == 0 {
		return nil, nil
	}
	return namesOf(c.client.SnapshotEntries(ctx, before[0]))(func(s *api.Snapshot) string { return s.Name })
}

func (c shellCompleter) targetNames(ctx context.Context, _ []string) ([]string, error) {
	return namesOf(c.client.Targets(ctx))(func(t *api.Target) string { return t.Name })
}

// lunNumbers returns the LUNs of the target in the first argument, each with its image.
func (c shellCompleter) lunNumbers(ctx context.Context, before []string) ([]string, error) {
	t, err := c.findTarget(ctx, before[0])
	if err != nil {
		return nil, err
	}
	return namesOf(t.LUNs, nil)(func(l *api.LUN) string { return fmt.Sprintf("%d\t%s", l.Number, l.Image) })
}

// initiatorNames returns the initiators that are logged in to any node, and "all".
func (c shellCompleter) initiatorNames(ctx context.Context, _ []string) ([]string, error) {
	all, err := c.client.Sessions(ctx)
	return namesOf(append(all.Sessions, api.Session{Initiator: "all"}), err)(func(s *api.Session) string { return s.Initiator })
}

func (c shellCompleter) nodeNames(ctx context.Context, _ []string) ([]string, error) {
	return namesOf(c.client.Nodes(ctx))(func(n *api.Node) string { return n.Name })
}

func (c shellCompleter) networkNames(ctx context.Context, _ []string) ([]string, error) {
	n, err := c.client.Networks(ctx)
	return namesOf(n.Networks, err)(func(n *api.Network) string { return n.Name })
}

func (c shellCompleter) webUserNames(ctx context.Context, _ []string) ([]string, error) {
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

func (c shellCompleter) hostNames(ctx context.Context, _ []string) ([]string, error) {
	all, err := c.client.Hosts(ctx)
	return namesOf(all.Hosts, err)(func(h *api.Host) string { return cmp.Or(h.Name, h.Initiator) })
}

func (c shellCompleter) hostGroupNames(ctx context.Context, _ []string) ([]string, error) {
	all, err := c.client.Hosts(ctx)
	return namesOf(all.Groups, err)(func(g *api.HostGroup) string { return g.Name })
}
