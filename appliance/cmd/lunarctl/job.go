package main

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
)

// jobCommands implements `lunarctl job`.
type jobCommands struct{ *cli }

func (c jobCommands) command() *cobra.Command {
	var all bool
	list := c.verb("list [--all]", "List the running jobs of all nodes",
		"lunarctl job list --all", nil, func(ctx context.Context, _ []string) error { return c.list(ctx, all) })
	list.Flags().BoolVar(&all, "all", false, "include finished jobs whose outcome is still stored")
	return noun("job", "Long operations", list,
		c.verb("show JOB", "Show a job's progress or outcome",
			"lunarctl job show 9f2c41d07be3a655", takes(c.jobIDs), c.show),
		c.verb("wait JOB", "Wait for a job to end, and fail unless it succeeds",
			"lunarctl job wait 9f2c41d07be3a655", takes(c.jobIDs), c.wait),
		c.verb("cancel JOB", "Ask a job to stop", "lunarctl job cancel 9f2c41d07be3a655", takes(c.jobIDs), c.cancel))
}

func (c jobCommands) list(ctx context.Context, all bool) error {
	get := c.client.Jobs
	if all {
		get = c.client.AllJobs
	}
	jobs, err := get(ctx)
	if err != nil {
		return err
	}
	return printList(c.cli, jobs, "JOB STATE KIND OBJECT DONE NODE BY SINCE", func(j *api.Job) []string {
		return []string{j.ID, string(j.State), j.Kind, j.Object, jobPercent(j), j.Node, j.By, timeCell(j.Since)}
	})
}

func jobPercent(j *api.Job) string {
	if j.WaitsFor != "" {
		return "waits for " + j.WaitsFor
	}
	if j.Total <= 0 {
		return ""
	}
	return fmt.Sprintf("%d%%", j.Done*100/j.Total)
}

func (c jobCommands) show(ctx context.Context, args []string) error {
	j, err := c.client.Job(ctx, args[0])
	return firstError(err, func() error { return c.printJob(&j) })
}

func (c jobCommands) printJob(j *api.JobDetail) error {
	if c.json {
		return c.printJSON(j)
	}
	failure := ""
	if j.Error != nil {
		failure = j.Error.Error()
	}
	return c.printFields("Job", j.ID, "State", string(j.State), "Kind", j.Kind, "Object", j.Object,
		"Done", jobPercent(&j.Job), "Node", j.Node, "By", j.By, "Since", timeCell(j.Since), "Ended", timeCell(j.Ended),
		"Result", string(j.Result), "Not kept", j.Withheld, "Error", failure)
}

func (c jobCommands) wait(ctx context.Context, args []string) error {
	j, err := c.client.Job(ctx, args[0])
	if err != nil {
		return err
	}
	err = c.withProgress(ctx, j.Object, func() (err error) {
		for err == nil && j.State == api.JobRunning {
			time.Sleep(progressInterval)
			j, err = c.client.Job(ctx, args[0])
		}
		return cmp.Or(ctx.Err(), err)
	})
	switch {
	case api.CodeOf(err) == api.NotFound:
		return api.Errorf(api.OutcomeUnknown,
			"no node lists job %s any more; its outcome is reported only to the command that started it", args[0]).
			WithHint("`lunarctl log` shows what was done")
	case err != nil:
		return err
	case j.State == api.JobFailed || j.State == api.JobCanceled || j.State == api.JobUnknown:
		return cmp.Or(j.Error, api.Errorf(api.Failed, "the job's state is %s", j.State))
	}
	return c.printJob(&j)
}

func (c jobCommands) cancel(ctx context.Context, args []string) error {
	return firstError(c.client.CancelJob(ctx, args[0]), func() error {
		return c.printDone("job %s was asked to stop", args[0])
	})
}

func (c *cli) jobIDs(ctx context.Context, _ []string) ([]string, error) {
	return namesOf(c.client.Jobs(ctx))(func(j *api.Job) string { return j.ID })
}
