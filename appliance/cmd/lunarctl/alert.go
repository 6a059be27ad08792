package main

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/internal/textfile"
)

// alertCommands implements `lunarctl alert`.
type alertCommands struct{ *cli }

var alertTypes = []string{api.AlertMail, api.AlertWebhook, api.AlertSlack, api.AlertTeams}

func (c alertCommands) command() *cobra.Command {
	test := &cobra.Command{
		Use: "test [NAME]", Short: "Send a test message from this node to one channel or to all", Args: cobra.MaximumNArgs(1),
		DisableFlagsInUseLine: true, RunE: c.withClient(c.test),
		Example:           "lunarctl alert test ops",
		ValidArgsFunction: c.completeArguments(c.alertChannelNames),
	}
	return noun("alert", "Manage alert channels: e-mail and webhooks", c.addCommand(),
		c.verb("list", "List the channels; lunarctl status lists the problems", "lunarctl alert list", nil, c.list),
		test,
		c.verb("remove NAME", "Remove a channel", "lunarctl alert remove ops", takes(c.alertChannelNames), c.remove),
		c.verb("problems", "List the current warnings and critical problems with their keys",
			"lunarctl alert problems", nil, c.problems),
		c.acknowledgeCommand(), c.muteCommand(),
		c.verb("unmute KEY|KIND", "End a mute or an acknowledgement",
			"lunarctl alert unmute host-paths", takes(c.silencedProblems), c.unmute),
		c.verb("silences", "List the acknowledgements and mutes", "lunarctl alert silences", nil, c.silences))
}

func (c alertCommands) addCommand() *cobra.Command {
	var r api.SetAlertChannel
	var caFile string
	cmd := c.verb("add NAME --type mail|webhook|slack|teams", "Add a channel, or replace the channel with this name",
		"lunarctl alert add chat --type slack <url.txt\n"+
			"lunarctl alert add ops --type mail --smtp mail.example.org --from lunar@example.org "+
			"--to ops@example.org --user lunar <password.txt",
		takes(noWords), func(ctx context.Context, args []string) error {
			if err := c.readSettings(&r, caFile); err != nil {
				return err
			}
			channel, err := c.client.SetAlertChannel(ctx, args[0], r)
			if err != nil {
				return err
			}
			return c.printOne(channel, "%s sends to %s; test it: lunarctl alert test %[1]s",
				channel.Name, channel.Destination)
		})
	cmd.Long = "Add a channel that is notified when a problem in lunarctl status begins and when it is " +
		"resolved.\n\nA webhook's URL, or the password of --user, is read from standard input and is never " +
		"shown again."
	f := cmd.Flags()
	f.StringVar(&r.Type, "type", "", "mail, webhook (generic JSON), slack or teams")
	f.StringVar((*string)(&r.Level), "level", "", "minimum severity to send: warning (default) or critical")
	f.StringVar(&caFile, "ca-file", "", "PEM file of the CA that signed the server's certificate")
	f.StringVar(&r.Server, "smtp", "", "mail: HOST or HOST:PORT of the SMTP server")
	f.StringVar(&r.TLS, "tls", "", "mail: starttls, tls or none (default: tls on port 465, else starttls)")
	f.StringVar(&r.From, "from", "", "mail: the sender's address")
	f.StringSliceVar(&r.To, "to", nil, "mail: a recipient's address; may be repeated")
	f.StringVar(&r.User, "user", "", "mail: the SMTP user name")
	_ = cmd.MarkFlagRequired("type")
	c.completeFlag(cmd, "type", fixedWords(alertTypes...))
	c.completeFlag(cmd, "tls", fixedWords(api.MailStartTLS, api.MailTLS, api.MailPlain))
	c.completeFlag(cmd, "level", fixedWords(string(api.HealthWarning), string(api.HealthCritical)))
	c.completeFlag(cmd, "to", noWords)
	return cmd
}

// readSettings adds the certificates and the secret to r.
func (c alertCommands) readSettings(r *api.SetAlertChannel, caFile string) (err error) {
	if caFile != "" {
		text, err := textfile.Read(caFile)
		if err != nil {
			return err
		}
		if r.CA = string(text); r.CA == "" {
			return usagef("--ca-file: %s is empty", caFile)
		}
	}
	switch {
	case !slices.Contains(alertTypes, r.Type):
		err = usagef("--type must be mail, webhook, slack or teams")
	case r.Type != api.AlertMail:
		r.URL, err = c.readWord("URL of the webhook: ")
	case r.Server == "" || r.From == "" || len(r.To) == 0:
		err = usagef("--type mail needs --smtp, --from and --to")
	case r.User != "":
		r.Password, err = c.readSecret("Password of " + r.User + ": ")
	}
	return err
}

func (c alertCommands) list(ctx context.Context, _ []string) error {
	channels, err := c.client.AlertChannels(ctx)
	if err != nil {
		return err
	}
	return printList(c.cli, channels, "NAME TYPE LEVEL DESTINATION SENT FAILURE", func(a *api.AlertChannel) []string {
		return []string{a.Name, a.Type, string(a.Level), a.Destination, timeCell(a.Sent), a.Failure}
	})
}

func (c alertCommands) remove(ctx context.Context, args []string) error {
	err := c.client.RemoveAlertChannel(ctx, args[0])
	if api.CodeOf(err) == api.NotFound {
		return c.printDone("there is no alert channel %s: nothing to remove", args[0])
	}
	return firstError(err, func() error { return c.printDone("%s is removed", args[0]) })
}

// alertTestRow is the result of testing one channel.
type alertTestRow struct {
	Name    string `json:"name"`
	Failure string `json:"failure,omitempty"`
}

func (c alertCommands) test(ctx context.Context, names []string) (err error) {
	if len(names) == 0 {
		if names, err = c.alertChannelNames(ctx, nil); err != nil {
			return err
		}
	}
	if len(names) == 0 {
		return api.Errorf(api.NotFound, "there is no alert channel").WithHint("`lunarctl alert add --help` shows how to add one")
	}
	rows, errs := make([]alertTestRow, len(names)), make([]error, len(names))
	var all sync.WaitGroup
	for i, name := range names {
		rows[i].Name = name
		all.Go(func() {
			if errs[i] = c.client.TestAlertChannel(ctx, name); errs[i] != nil {
				rows[i].Failure = errs[i].Error()
			}
		})
	}
	all.Wait()
	if len(names) == 1 && errs[0] != nil {
		return errs[0]
	}
	err = printList(c.cli, rows, "NAME RESULT", func(r *alertTestRow) []string { return []string{r.Name, cmp.Or(r.Failure, "sent")} })
	return cmp.Or(err, cmp.Or(errs...))
}

func (c *cli) alertChannelNames(ctx context.Context, _ []string) ([]string, error) {
	return namesOf(c.client.AlertChannels(ctx))(func(a *api.AlertChannel) string { return a.Name })
}
