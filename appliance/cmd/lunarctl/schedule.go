package main

import (
	"cmp"
	"context"
	"fmt"
	"reflect"
	"strings"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
)

// scheduleCommands implements `lunarctl schedule`.
type scheduleCommands struct{ *cli }

func (c scheduleCommands) command() *cobra.Command {
	return noun("schedule", "Schedule snapshots, backups, repairs and TRIM",
		c.createCommand(), c.setCommand(),
		c.verb("list", "List the schedules with their last and next runs", "lunarctl schedule list", nil, c.list),
		c.verb("show NAME", "Show a schedule and what its last run did",
			"lunarctl schedule show nightly", takes(c.scheduleNames), c.show),
		c.verb("run NAME", "Run a schedule now and wait for the result; no copies expire",
			"lunarctl schedule run nightly", takes(c.scheduleNames), c.runNow),
		c.verb("pause NAME", "Pause a schedule and cancel its current run",
			"lunarctl schedule pause nightly", takes(c.scheduleNames), c.setPaused(true)),
		c.verb("resume NAME", "Resume a paused schedule at its next scheduled time",
			"lunarctl schedule resume nightly", takes(c.scheduleNames), c.setPaused(false)),
		c.verb("delete NAME", "Delete a schedule; its snapshots and backups are kept",
			"lunarctl schedule delete nightly", takes(c.scheduleNames), c.remove))
}

func addScheduleFlags(cmd *cobra.Command, r *api.ScheduleSpec) {
	f := cmd.Flags()
	f.StringVar(&r.When, "when", "", "such as hourly, 'every 15m', 'daily 02:30', 'mon-fri 22:00', or the five fields of cron")
	f.StringVar(&r.Zone, "zone", "", "time zone, such as Europe/Berlin (default: the node's)")
	f.StringVar(&r.Keep, "keep", "",
		"retention, such as '24 hourly, 7 daily', '2 weeks', or all (default for a new schedule: suits --when)")
	f.StringVar(&r.To, "to", "", "a backup's destination: dest:NAME, /FOLDER, restic:REPOSITORY or rclone:REMOTE:PATH")
	f.StringVar(&r.EnvFile, "env-file", "", envFileUsage)
	addFormatFlags(cmd, &r.Compress, &r.Encrypt)
	f.StringVar(&r.Node, "node", "", "run only on this node (default: any)")
	f.BoolVar(&r.NoHooks, "no-hooks", false, "skip the images' hooks")
	addReadFlag(cmd, &r.ReadPercent)
	addBandwidthFlag(f, &r.Bandwidth, "for a backup, verify or trim")
	f.BoolVar(&r.Unencrypted, "unencrypted", false,
		"save the database, with the cluster's keys, in clear text")
	f.BoolVar(&r.Force, "force", false, "accept a destination that a node cannot use at present")
}

func (c scheduleCommands) createCommand() *cobra.Command {
	tasks := fixedWords(api.TaskSnapshot, api.TaskBackup, api.TaskVerify, api.TaskCheck, api.TaskRepair, api.TaskTrim,
		api.TaskDatabase, api.TaskVerifyMirror)
	var r api.ScheduleSpec
	cmd := c.verb("create NAME TASK [VOLUME[/PATH]]... --when TIMES [--keep RETENTION] [--to DESTINATION]",
		"Repeat a task: snapshot, backup, verify, check, repair, trim, verify-mirror, or database (no volume)",
		"lunarctl schedule create hourly snapshot Volume1 --when hourly --keep '24 hourly, 7 daily, 4 weekly'\n"+
			"lunarctl schedule create nightly backup Volume1/web Volume1/db.img --when 02:30 --keep '7 daily' "+
			"--to /mnt/backup\n"+
			"lunarctl schedule create proof verify Volume1 --when 06:00 --to /mnt/backup --read 10%\n"+
			"lunarctl schedule create db database --when daily --keep '14 daily' --to /mnt/backup --encrypt\n"+
			"lunarctl schedule create trim trim Volume1 --when 'sun 04:00'",
		takes(noWords, tasks, c.volumeNames), func(ctx context.Context, args []string) error {
			r.Name, r.Task, r.Sources = args[0], strings.ToLower(args[1]), args[2:]
			if len(r.Sources) == 0 && r.Task != api.TaskDatabase {
				return usagef("a %s needs a volume", r.Task)
			}
			return c.printNext(c.client.CreateSchedule(ctx, r))
		})
	cmd.Args = cobra.MinimumNArgs(2)
	addScheduleFlags(cmd, &r)
	_ = cmd.MarkFlagRequired("when")
	return cmd
}

func (c scheduleCommands) setCommand() *cobra.Command {
	var r api.ScheduleSpec
	cmd := c.verb("set NAME [--when TIMES] [--keep RETENTION] [--source VOLUME[/PATH]]...", "Change a schedule",
		"lunarctl schedule set nightly --when 'mon-fri 22:00'", takes(c.scheduleNames), nil)
	cmd.RunE = c.withClient(func(ctx context.Context, args []string) error {
		change := api.ChangeSchedule{Sources: r.Sources,
			When: ifFlagGiven(cmd, "when", r.When), Zone: ifFlagGiven(cmd, "zone", r.Zone), Keep: ifFlagGiven(cmd, "keep", r.Keep),
			To: ifFlagGiven(cmd, "to", r.To), EnvFile: ifFlagGiven(cmd, "env-file", r.EnvFile),
			Compress: ifFlagGiven(cmd, "compress", r.Compress), Encrypt: ifFlagGiven(cmd, "encrypt", r.Encrypt),
			Node: ifFlagGiven(cmd, "node", r.Node), NoHooks: ifFlagGiven(cmd, "no-hooks", r.NoHooks)}
		change.Unencrypted = ifFlagGiven(cmd, "unencrypted", r.Unencrypted)
		change.ReadPercent = ifFlagGiven(cmd, "read", r.ReadPercent)
		change.Bandwidth = ifFlagGiven(cmd, "bandwidth", r.Bandwidth)
		if reflect.ValueOf(change).IsZero() {
			return usagef("specify at least one setting to change")
		}
		change.Force = r.Force
		return c.printNext(c.client.ChangeSchedule(ctx, args[0], change))
	})
	addScheduleFlags(cmd, &r)
	cmd.Flags().StringArrayVar(&r.Sources, "source", nil,
		"volume, folder or image, replacing the current sources; may be repeated")
	return cmd
}

func ifFlagGiven[T any](cmd *cobra.Command, flag string, value T) *T {
	if cmd.Flags().Changed(flag) {
		return &value
	}
	return nil
}

func (c scheduleCommands) setPaused(paused bool) func(context.Context, []string) error {
	return func(ctx context.Context, args []string) error {
		return c.printNext(c.client.ChangeSchedule(ctx, args[0], api.ChangeSchedule{Paused: &paused}))
	}
}

func (c scheduleCommands) printNext(s api.Schedule, err error) error {
	if err != nil {
		return err
	}
	run := strings.Replace(s.Task, api.TaskDatabase, "copy of the database", 1)
	text := display.Sprintf("schedule %s: the next %s is at %s",
		s.Name, run, s.Next.Local().Format("2006-01-02 15:04 MST"))
	if s.State == api.SchedulePaused {
		text = display.Sprintf("schedule %s is paused", s.Name)
	}
	if s.Keeps != "" {
		text += display.Sprintf("\nit keeps %s", s.Keeps)
	}
	c.printWarnings(&s)
	return c.printOne(s, "%s", text)
}

func (c scheduleCommands) printWarnings(s *api.Schedule) {
	for _, text := range s.Warnings {
		if !c.json {
			c.notice("schedule %s: %s", s.Name, text)
		}
	}
}

func (c scheduleCommands) list(ctx context.Context, _ []string) error {
	all, err := c.client.Schedules(ctx)
	if err != nil {
		return err
	}
	err = printList(c.cli, all, "SCHEDULE TASK VOLUME STATE LAST RESULT NEXT WHEN", func(s *api.Schedule) []string {
		last := cmp.Or(s.Last, &api.ScheduleRun{})
		return []string{s.Name, s.Task, s.Volume, s.State, timeCell(last.Started), last.Result, timeCell(s.Next), s.When}
	})
	for _, s := range all {
		if s.Problem != "" && !c.json {
			c.notice("schedule %s: %s", s.Name, s.Problem)
		}
		c.printWarnings(&s)
	}
	return err
}

func (c scheduleCommands) show(ctx context.Context, args []string) error {
	s, err := c.client.Schedule(ctx, args[0])
	if err != nil {
		return err
	}
	if c.json {
		return c.printJSON(s)
	}
	c.printWarnings(&s)
	return c.printFields("Schedule", s.Name, "Task", s.Task, "Of", strings.Join(s.Sources, ", "), "When", s.When+" ("+s.Zone+")",
		"Keep", s.Keep, "It keeps", s.Keeps, "To", s.To, "Environment", s.EnvFile,
		"Compressed", yesOrEmpty(s.Compress), "Encrypted", yesOrEmpty(s.Encrypt),
		"Without hooks", yesOrEmpty(s.NoHooks), "Only on", s.Node,
		"Reads", (*readShare)(&s.ReadPercent).String(), "Bandwidth", bandwidthCell(s.Bandwidth),
		"Unencrypted allowed", yesOrEmpty(s.Unencrypted),
		"Run by", s.Owner, "State", s.State, "This run", scheduleRunText(s.Current), "Last run", scheduleRunText(s.Last),
		"Last success", timeCell(s.LastOK), "Next run", timeCell(s.Next), "Problem", s.Problem)
}

func scheduleRunText(r *api.ScheduleRun) string {
	if r == nil {
		return ""
	}
	return strings.TrimSuffix(fmt.Sprintf("%s, %s: %s", timeCell(r.Started), cmp.Or(r.Result, "not ended"), r.Text), ": ")
}

func (c scheduleCommands) runNow(ctx context.Context, args []string) error {
	r, err := c.client.RunSchedule(ctx, args[0])
	return firstError(err, func() error { return c.printOne(r, "schedule %s: %s: %s", args[0], r.Result, r.Text) })
}

func (c scheduleCommands) remove(ctx context.Context, args []string) error {
	err := c.client.DeleteSchedule(ctx, args[0])
	if api.CodeOf(err) == api.NotFound {
		return c.printDone("there is no schedule %s: nothing to delete", args[0])
	}
	return firstError(err, func() error {
		return c.printDone(
			"schedule %s is deleted; its snapshots and backups are kept", args[0])
	})
}

func (c *cli) scheduleNames(ctx context.Context, _ []string) ([]string, error) {
	return namesOf(c.client.Schedules(ctx))(func(s *api.Schedule) string { return s.Name })
}
