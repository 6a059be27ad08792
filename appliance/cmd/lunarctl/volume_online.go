package main

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"time"

	systemd "github.com/coreos/go-systemd/v22/daemon"
	"github.com/spf13/cobra"

	"lunar/appliance/api"
)

// offlineLimit bounds taking a volume offline when systemd stops its unit.
const offlineLimit = 60 * time.Second

func (c volumeCommands) onlineCommand() *cobra.Command {
	var notify bool
	cmd := c.verb("online VOLUME [--notify]", "Bring a volume back online on this node",
		"lunarctl volume online Volume1", takes(c.volumeNames), func(ctx context.Context, args []string) error {
			if notify {
				return c.runUnit(ctx, unescapeInstance(args[0]))
			}
			v, err := c.client.OnlineVolume(ctx, args[0])
			if err != nil {
				return err
			}
			return c.printOne(v, "%s is online on this node; its coordinator is %s", v.Name, v.Coordinator)
		})
	cmd.Flags().BoolVar(&notify, "notify", false,
		"keep running and report the volume's state to systemd; SIGTERM takes it offline. Used by "+
			"lunar-volume@.service")
	return cmd
}

func (c volumeCommands) offlineCommand() *cobra.Command {
	var force bool
	cmd := c.verb("offline VOLUME [--force]", "Take a volume offline on this node, until `online`",
		"lunarctl volume offline Volume1", takes(c.volumeNames), func(ctx context.Context, args []string) error {
			if err := c.client.OfflineVolume(ctx, args[0], force); err != nil {
				return err
			}
			return c.printDone("%s is offline on this node", args[0])
		})
	cmd.Long = "Take a volume offline on this node until `volume online`, even across restarts. If this node is " +
		"the\ncoordinator, it hands the volume over to another node. It then takes the volume's LUNs offline " +
		"and\nreleases the device. The other nodes continue to serve the volume."
	cmd.Flags().BoolVar(&force, "force", false,
		"even if initiators are logged in to its LUNs on this node,\nor a snapshot cannot be finished")
	return cmd
}

// runUnit is the main process of lunar-volume@.service. It returns nil if something else takes the
// volume offline or lunard stops, so that the unit becomes inactive rather than failed.
func (c volumeCommands) runUnit(ctx context.Context, name string) error {
	if os.Getenv("NOTIFY_SOCKET") == "" {
		return usagef("--notify is for a systemd unit: systemctl start lunar-volume@%s", name)
	}
	_, err := c.client.OnlineVolume(ctx, name)
	if err == nil {
		err = c.client.FollowVolume(ctx, name, notifySystemd)
	}
	switch {
	case ctx.Err() != nil:
		return c.stopUnit(context.WithoutCancel(ctx), name)
	case api.CodeOf(err) == api.Unreachable:
		setUnitStatus("lunard is not running: %s is offline on this node", name)
		return nil
	case err != nil:
		setUnitStatus("%v", err)
	}
	return err
}

func notifySystemd(l api.VolumeLine) error {
	setUnitStatus("%s", l.String())
	if l.End != "" {
		return nil
	}
	if _, err := systemd.SdNotify(false, systemd.SdNotifyReady); err != nil {
		return fmt.Errorf("notify systemd: %w", err)
	}
	return nil
}

// stopUnit takes the volume offline. If lunard has stopped, the volume is offline already.
func (c volumeCommands) stopUnit(ctx context.Context, name string) error {
	ctx, cancel := context.WithTimeout(ctx, offlineLimit)
	defer cancel()
	setUnitStatus("%s is going offline on this node", name)
	err := c.client.OfflineVolume(ctx, name, true)
	if code := api.CodeOf(err); code == api.Unreachable || code == api.NotFound {
		err = nil
	}
	if err != nil {
		setUnitStatus("%s is still online: %v", name, err)
		return err
	}
	setUnitStatus("%s was taken offline on this node", name)
	return nil
}

// setUnitStatus sets the systemd unit's status text. A failure is harmless and ignored.
func setUnitStatus(format string, args ...any) {
	_, _ = systemd.SdNotify(false, "STATUS="+fmt.Sprintf(format, args...))
}

var escapeSequence = regexp.MustCompile(`\\x[0-9a-f]{2}`)

// unescapeInstance decodes a unit's instance name, plain or escaped by systemd-escape. This is
// unambiguous, because volume names have no backslash.
func unescapeInstance(instance string) string {
	return escapeSequence.ReplaceAllStringFunc(instance, func(code string) string {
		b, err := strconv.ParseUint(code[2:], 16, 8)
		if err != nil {
			return code
		}
		return string(rune(b))
	})
}
