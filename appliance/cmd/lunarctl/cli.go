package main

import (
	"context"
	"errors"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
	"lunar/appliance/cmd/lunarctl/help"
	"lunar/appliance/internal/profile"
)

// cli holds what all commands of one run share: the streams, the global flags and the client.
type cli struct {
	in       io.Reader
	out, err io.Writer

	remoteFlags remoteFlags
	remote      *profile.Profile // nil: the client uses the socket

	socket string
	json   bool
	client *api.Client
	parsed bool // cobra accepted the arguments, so later errors are not its usage errors
}

// Short names for what nearly every command needs.
var (
	noun       = help.Noun
	rejectPipe = help.RejectPipe
)

func usagef(format string, args ...any) error { return help.Usagef(format, args...) }

// run executes the arguments and returns the exit code.
func (c *cli) run(ctx context.Context, args []string) int {
	c.json = wantsJSON(args) // also applies if parsing the flags fails
	root := c.root()         //nolint:contextcheck // the verbs take the context from cobra
	root.SetArgs(args)
	root.SetIn(c.in)
	root.SetOut(c.out)
	root.SetErr(c.err)
	cmd, err := root.ExecuteContextC(ctx)
	if c.client != nil {
		c.client.Close()
	}
	return c.reportError(cmd, err)
}

// wantsJSON reports whether --json is among the arguments.
func wantsJSON(args []string) bool {
	for _, a := range args {
		switch a {
		case "--json", "--json=true":
			return true
		case "--":
			return false
		}
	}
	return false
}

func (c *cli) reportError(cmd *cobra.Command, err error) int {
	if err == nil {
		return api.ExitOK
	}
	code := api.ExitCode(err)
	refusal := &api.Error{Code: api.Failed, Message: err.Error()}
	var usage *help.UsageError
	switch {
	case !c.parsed || errors.As(err, &usage):
		code = api.ExitUsage
		refusal = api.Errorf(api.Invalid, "%s", help.Reword(cmd, err)).WithHint("see '%s --help'", cmd.CommandPath())
	case errors.Is(err, context.Canceled):
		code = api.ExitFailed
		refusal.Message = "interrupted"
	case errors.Is(err, errUnhealthy):
		return code
	default:
		errors.As(err, &refusal)
	}
	if c.json {
		_ = display.JSON(c.err, refusal, "")
		return code
	}
	_, _ = display.Fprintf(c.err, "lunarctl: %s\n", strings.ReplaceAll(refusal.Message, "\n", "; ")) // joined errors
	if refusal.Hint != "" {
		_, _ = display.Fprintf(c.err, "  %s\n", refusal.Hint)
	}
	return code
}

func (c *cli) root() *cobra.Command {
	root := &cobra.Command{
		Use:   "lunarctl NOUN VERB",
		Short: "Manage a Lunar storage node",
		Long: "Manage a Lunar storage node through the unix socket of its lunard, or remotely with " +
			"--server.",
		Example: "lunarctl volume add /dev/sdb --name Volume1 --format xfs\n" +
			"lunarctl image create Volume1/vm1.img --size 100G\n" +
			"lunarctl target create iqn.2026-01.example:vms --allow iqn.1993-08.org.debian:01:host1\n" +
			"lunarctl target map iqn.2026-01.example:vms Volume1/vm1.img\n" +
			"lunarctl status",
		SilenceErrors:     true,
		SilenceUsage:      true,
		Args:              cobra.ArbitraryArgs,
		RunE:              help.NeedVerb,
		Version:           versionLine(new(api.BuildVersion())),
		ValidArgsFunction: cobra.NoFileCompletions,
	}
	socket := os.Getenv("LUNAR_SOCKET")
	if socket == "" {
		socket = api.DefaultSocket
	}
	root.PersistentFlags().StringVar(&c.socket, "socket", socket, "unix socket of the node, also LUNAR_SOCKET")
	root.PersistentFlags().BoolVar(&c.json, "json", c.json, "print JSON")
	root.PersistentFlags().Lookup("json").DefValue = "false"
	c.remoteFlags.add(root)
	root.AddCommand(
		statusCommands{c}.command(),
		alertCommands{c}.command(),
		clusterCommands{c}.command(),
		nodeCommands{c}.command(),
		networkCommands{c}.command(),
		volumeCommands{c}.command(),
		imageCommands{c}.command(),
		snapshotCommands{c}.command(),
		backupCommands{c}.command(),
		scheduleCommands{c}.command(),
		replicaCommands{c}.command(),
		siteCommands{c}.command(),
		targetCommands{c}.command(),
		hostCommands{c}.command(),
		hostGroupCommands{c}.command(),
		sessionCommands{c}.command(),
		jobCommands{c}.command(),
		traceCommands{c}.command(),
		systemCommands{c}.command(),
		updateCommands{c}.command(),
		supportCommands{c}.command(),
		webCommands{c}.command(),
		apiCommands{c}.command(),
		tokenCommands{c}.command(),
		profileCommands{c}.command(),
		topCommands{c}.command(),
		historyCommands{c}.command(),
		logCommands{c}.command(),
		versionCommands{c}.command(),
	)
	c.addUsageAids(root)
	return root
}

// verb returns a command with one argument for each completion in args; use must name the arguments. The example has
// one call of the command per line.
func (c *cli) verb(
	use, short, example string, args []candidateFunc, run func(ctx context.Context, args []string) error,
) *cobra.Command {
	return &cobra.Command{
		Use: use, Short: short, Example: example, DisableFlagsInUseLine: true,
		Args: exactArgs(use, len(args)), ValidArgsFunction: c.completeArguments(args...), RunE: c.withClient(run),
	}
}

// withClient adapts run to cobra. It records that the arguments were parsed and creates the client.
func (c *cli) withClient(run func(ctx context.Context, args []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		c.parsed = true
		if err := c.connect(cmd); err != nil {
			return err
		}
		return run(cmd.Context(), args)
	}
}

// parseOnOff parses the argument "on" or "off".
func parseOnOff(s string) (bool, error) {
	switch s {
	case "on":
		return true, nil
	case "off":
		return false, nil
	}
	return false, usagef("%q is neither on nor off", s)
}

// firstError returns err, or what next returns if there is none.
func firstError(err error, next func() error) error {
	if err != nil {
		return err
	}
	return next()
}
