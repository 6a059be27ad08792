package main

import (
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"lunar/appliance/service/transfer/diskfile"
)

// exactArgs requires n arguments. Its error takes the name of a missing one from use.
func exactArgs(use string, n int) cobra.PositionalArgs {
	names := strings.Fields(use)[1:]
	return func(cmd *cobra.Command, args []string) error {
		switch {
		case len(args) < n:
			return usagef("%s is missing: %s", names[len(args)], usageLine(cmd))
		case len(args) > n:
			return usagef("%q is one argument too many: %s", args[n], usageLine(cmd))
		}
		return nil
	}
}

func usageLine(cmd *cobra.Command) string {
	return strings.TrimSuffix(cmd.UseLine(), " [flags]")
}

// The messages of cobra and pflag.
var (
	missingFlags = regexp.MustCompile(`^required flag\(s\) (.*) not set$`)
	wrongCount   = regexp.MustCompile(`^(accepts|requires) .* arg\(s\)`)
	wrongValue   = regexp.MustCompile(`^invalid argument (".*") for "(.*)" flag: (?:strconv\.Parse)?(Int|Uint|Bool|time)`)
	valueKinds   = map[string]string{
		"Int": "a whole number in its range", "Uint": "a whole number in its range", "Bool": "true or false",
		"time": "a duration such as 30s, 10m or 2h",
	}
)

// rewordUsageError rewrites cobra's errors in the style of lunarctl's own.
func rewordUsageError(cmd *cobra.Command, err error) string {
	text := err.Error()
	if wrongCount.MatchString(text) {
		return "wrong number of arguments: " + usageLine(cmd)
	}
	if m := wrongValue.FindStringSubmatch(text); m != nil {
		return m[2] + ": " + m[1] + " is not " + valueKinds[m[3]]
	}
	if m := missingFlags.FindStringSubmatch(text); m != nil {
		return "--" + strings.Join(strings.Split(strings.ReplaceAll(m[1], `"`, ""), ", "), " and --") + " has to be given"
	}
	return text
}

// synonyms lead to a "did you mean" suggestion. They are not aliases, because some are ambiguous.
var synonyms = map[string][]string{
	"add":    {"create", "new", "make", "attach"},
	"create": {"add", "new", "make"},
	"delete": {"remove", "destroy", "drop"},
	"eject":  {"delete", "remove", "unmount", "umount", "export"},
	"evict":  {"delete", "remove"},
	"remove": {"delete", "destroy"},
	"rename": {"mv", "move"},
	"clone":  {"copy", "cp"},
	"resize": {"grow", "extend", "expand", "shrink", "truncate"},
	"repair": {"check", "fsck", "scrub", "trim", "defragment"},
	"map":    {"attach", "export", "add", "publish"},
	"unmap":  {"detach", "unexport"},
	"show":   {"info", "get", "describe", "status"},
	"revert": {"restore", "rollback"},
	"allow":  {"acl", "permit"},
	"passwd": {"password"},
	"status": {"health", "info"},
	"log":    {"events", "logs", "journal"},
	"image":  {"disk", "disks", "images", "vdisk"},
	"target": {"iscsi", "lun", "luns", "targets", "export"},
	"volume": {"pool", "datastore", "volumes", "storage"},
}

// aliases are the short names of verbs.
var aliases = map[string][]string{"list": {"ls"}, "delete": {"rm"}, "remove": {"rm"}}

// lettersPerTypo scales suggestions: one wrong letter is tolerated per this many letters typed.
const lettersPerTypo = 3

// addUsageAids adds aliases, suggestions, examples, completion and help layout to all commands.
func (c *cli) addUsageAids(root *cobra.Command) {
	root.SetVersionTemplate("lunarctl {{.Version}}\n")
	c.layOutHelp(root)
	walkCommands(root, func(cmd *cobra.Command) {
		cmd.Aliases = aliases[cmd.Name()]
		cmd.SuggestFor = synonyms[cmd.Name()]
		path := strings.TrimPrefix(cmd.CommandPath(), "lunarctl ")
		cmd.Example = indent(exampleOf(cmd))
		if !cmd.HasSubCommands() {
			shellCompleter{c}.register(cmd, path)
		}
	})
}

// exampleOf returns a command's examples; for a noun, the first of each of its verbs.
func exampleOf(cmd *cobra.Command) string {
	if own := examples[strings.TrimPrefix(cmd.CommandPath(), "lunarctl ")]; own != "" {
		return own
	}
	var lines []string
	for _, verb := range cmd.Commands() {
		if first, _, _ := strings.Cut(exampleOf(verb), "\n"); first != "" {
			lines = append(lines, first)
		}
	}
	return strings.Join(lines, "\n")
}

func walkCommands(c *cobra.Command, fn func(*cobra.Command)) {
	fn(c)
	for _, sub := range c.Commands() {
		walkCommands(sub, fn)
	}
}

// didYouMean returns a suggestion of similar commands, or "".
func didYouMean(cmd *cobra.Command, typed string) string {
	cmd.SuggestionsMinimumDistance = max(1, len(typed)/lettersPerTypo)
	near := cmd.SuggestionsFor(typed)
	slices.Sort(near)
	near = slices.Compact(near)
	if len(near) == 0 {
		return ""
	}
	return "; did you mean " + strings.Join(near, " or ") + "?"
}

// rejectPipe rejects "-" where a path is needed, so that no file of that name is created.
func rejectPipe(name, what string) error {
	if name == diskfile.Pipe {
		return usagef("- stands for a pipe; %s has to be a file's name", what)
	}
	return nil
}
