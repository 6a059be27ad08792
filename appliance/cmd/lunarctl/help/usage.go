package help

import (
	"fmt"

	"github.com/spf13/cobra"
)

// UsageError is a usage error that a command detects after cobra has parsed the arguments.
type UsageError struct{ text string }

func (e *UsageError) Error() string { return e.text }

// Usagef makes a UsageError.
func Usagef(format string, args ...any) error { return &UsageError{fmt.Sprintf(format, args...)} }

// Noun makes a command that only groups verbs.
func Noun(name, short string, verbs ...*cobra.Command) *cobra.Command {
	cmd := &cobra.Command{
		Use: name, Short: short, RunE: NeedVerb, Args: cobra.ArbitraryArgs, ValidArgsFunction: cobra.NoFileCompletions,
	}
	cmd.AddCommand(verbs...)
	return cmd
}

// NeedVerb runs in the place of a verb that is missing or unknown.
func NeedVerb(cmd *cobra.Command, args []string) error {
	if len(args) > 0 {
		return Usagef("%s has no command %q%s", cmd.CommandPath(), args[0], DidYouMean(cmd, args[0]))
	}
	cmd.SetOut(cmd.ErrOrStderr())
	_ = cmd.Help()
	return Usagef("a command is missing")
}

// RejectPipe rejects "-" where a path is needed, so that no file of that name is created.
func RejectPipe(name, what string) error {
	if name == "-" {
		return Usagef("- stands for a pipe; %s must be a file name", what)
	}
	return nil
}
