package main

import (
	"context"
	"reflect"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
)

// replicaFlags holds the flags that create and set share.
type replicaFlags struct {
	every               time.Duration
	keep, rateText      string
	noHooks, noCompress bool
	strict              bool
	verifyDays          uint16 // only of set
}

func (s *replicaFlags) add(f *pflag.FlagSet) {
	f.DurationVar(&s.every, "every", 0, "time between points, such as 5m, 2h or 1d; at least 1m; initially 15m")
	f.StringVar(&s.keep, "keep", "", "retention of the points at this site, such as '24 hourly, 7 daily'")
	f.StringVar(&s.rateText, "bandwidth", "",
		"maximum bytes per second on the link, such as 10MiB or 80Mbit; 0: no limit")
	f.StringVar(&s.rateText, "rate", "", "the same as --bandwidth")
	f.BoolVar(&s.noHooks, "no-hooks", false, "skip the images' hooks")
	f.BoolVar(&s.noCompress, "no-compress", false, "send the data uncompressed")
	f.BoolVar(&s.strict, "strict", false, "after a start, serve no host until the other site answers or you confirm")
}

// rate returns the bytes a second of --bandwidth or --rate, or 0 if neither is given.
func (s *replicaFlags) rate(f *pflag.FlagSet) (int64, error) {
	flag := "bandwidth"
	if f.Changed("rate") {
		flag = "rate"
	} else if !f.Changed(flag) {
		return 0, nil
	}
	rate, err := api.ParseBandwidth(s.rateText)
	if err != nil {
		return 0, usagef("--%s: %v", flag, err)
	}
	return rate, nil
}

// change returns the settings whose flags are given.
func (s *replicaFlags) change(f *pflag.FlagSet) (change api.ChangeReplica, err error) {
	rate, err := s.rate(f)
	f.Visit(func(given *pflag.Flag) {
		switch given.Name {
		case "every":
			change.EveryNS = new(int64(s.every))
		case "keep":
			change.Keep = &s.keep
		case "bandwidth", "rate":
			change.Rate = &rate
		case "no-hooks":
			change.NoHooks = &s.noHooks
		case "no-compress":
			change.NoCompress = &s.noCompress
		case "verify-days":
			change.VerifyEveryNS = new(int64(s.verifyDays) * int64(24*time.Hour))
		case "strict":
			change.Strict = &s.strict
		}
	})
	return change, err
}

func (c replicaCommands) createCommand() *cobra.Command {
	var r api.CreateReplica
	var s replicaFlags
	var cmd *cobra.Command
	cmd = c.verb("create NAME VOLUME[/PATH]... --site SITE --to VOLUME[/FOLDER] [--every D] [--keep RETENTION] "+
		"[--bandwidth B] [--paused]",
		"Replicate a volume, folders or images to a paired site",
		"lunarctl replica create vms Volume1 --site north --to Volume1/south --every 5m\n"+
			"lunarctl replica create shop Volume1/web Volume1/db.img --site north --to Volume2 "+
			"--bandwidth 10MiB --paused",
		takes(noWords, c.volumeNames), func(ctx context.Context, args []string) (err error) {
			r.Name, r.Sources = args[0], args[1:]
			r.EveryNS, r.Keep, r.NoHooks, r.NoCompress = int64(s.every), s.keep, s.noHooks, s.noCompress
			r.Strict = s.strict
			if r.Rate, err = s.rate(cmd.Flags()); err != nil {
				return err
			}
			return c.printSettings(c.client.CreateReplica(ctx, r))
		})
	cmd.Args = cobra.MinimumNArgs(2)
	cmd.Long = `Replicate images of one volume to a paired site, with their identities, targets and access rules. A
volume or folder includes the images that are created in it later. The first copy runs in the
background.`
	s.add(cmd.Flags())
	cmd.Flags().StringVar(&r.Site, "site", "", "the paired site that becomes the standby")
	cmd.Flags().StringVar(&r.To, "to", "", "volume or folder at that site; an image keeps its path below it")
	cmd.Flags().BoolVar(&r.Paused, "paused", false,
		"send nothing yet, for example to seed the first copy from a backup")
	_ = cmd.MarkFlagRequired("site")
	_ = cmd.MarkFlagRequired("to")
	c.completeFlag(cmd, "site", c.siteNames)
	c.completeFlag(cmd, "to", noWords)
	return cmd
}

func (c replicaCommands) setCommand() *cobra.Command {
	var s replicaFlags
	var sources []string
	var site, to string
	var cmd *cobra.Command
	cmd = c.verb("set NAME [--every D] [--keep RETENTION] [--bandwidth B] [--source VOLUME[/PATH]]...",
		"Change a replica's settings at this site",
		"lunarctl replica set vms --keep '24 hourly, 14 daily'\n"+
			"lunarctl replica set vms --bandwidth 0",
		takes(c.replicaNames), func(ctx context.Context, args []string) error {
			change, err := s.change(cmd.Flags())
			if err != nil {
				return err
			}
			change.Site, change.To = site, to
			if change.Sources = sources; reflect.ValueOf(change).IsZero() {
				return usagef("specify at least one setting to change")
			}
			return c.printSettings(c.client.ChangeReplica(ctx, args[0], change))
		})
	s.add(cmd.Flags())
	cmd.Flags().StringVar(&site, "site", "", "the paired site that replaces a removed site")
	cmd.Flags().StringVar(&to, "to", "", "volume or folder at a standby that lacks the replica")
	cmd.Flags().Uint16Var(&s.verifyDays, "verify-days", 0,
		"days between verifications; initially 30; 0: only on request")
	cmd.Flags().StringArrayVar(&sources, "source", nil,
		"volume, folder or image, replacing the current sources; may be repeated")
	c.completeFlag(cmd, "site", c.siteNames)
	c.completeFlag(cmd, "to", noWords)
	return cmd
}

func (c replicaCommands) setPaused(paused bool) func(context.Context, []string) error {
	return func(ctx context.Context, args []string) error {
		return c.printSettings(c.client.ChangeReplica(ctx, args[0], api.ChangeReplica{Paused: &paused}))
	}
}

func (c replicaCommands) printSettings(r api.Replica, err error) error {
	if err != nil {
		return err
	}
	c.warn(r.Name, r.Warnings...)
	var does string
	switch {
	case r.Paused:
		does = "is paused"
	case r.Role == api.ReplicaPrimary:
		does = "goes to " + r.Remote + " at site " + r.Site + " every " + display.SpanCell(r.EveryNS)
	case r.Role == api.ReplicaStandby:
		does = "comes from site " + r.Site
	default:
		does = "is " + string(r.Role)
	}
	return c.printOne(r, "replica %s %s\nthis site keeps: %s", r.Name, does, r.Keep)
}
