// Package help has what lunarctl tells users about its own commands: suggestions, the wording of
// usage errors, and the layout of the help.
package help

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"
)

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

// Install adds aliases and suggestions to all commands, gives nouns the examples of their verbs, and lays the help out
// for so many columns.
func Install(root *cobra.Command, columns int) {
	layOut(root, columns)
	Walk(root, func(cmd *cobra.Command) {
		cmd.Aliases = aliases[cmd.Name()]
		cmd.SuggestFor = synonyms[cmd.Name()]
		cmd.Example = indent(exampleOf(cmd))
	})
}

// exampleOf returns a command's examples; for a noun, the first of each of its verbs. Walk reaches a noun
// before its verbs, so their examples are not indented yet.
func exampleOf(cmd *cobra.Command) string {
	if cmd.Example != "" {
		return cmd.Example
	}
	var lines []string
	for _, verb := range cmd.Commands() {
		if first, _, _ := strings.Cut(exampleOf(verb), "\n"); first != "" {
			lines = append(lines, first)
		}
	}
	return strings.Join(lines, "\n")
}

// Walk calls fn for c and all commands below it.
func Walk(c *cobra.Command, fn func(*cobra.Command)) {
	fn(c)
	for _, sub := range c.Commands() {
		Walk(sub, fn)
	}
}

// DidYouMean returns a suggestion of similar commands, or "".
func DidYouMean(cmd *cobra.Command, typed string) string {
	cmd.SuggestionsMinimumDistance = max(1, len(typed)/lettersPerTypo)
	near := cmd.SuggestionsFor(typed)
	slices.Sort(near)
	near = slices.Compact(near)
	if len(near) == 0 {
		return ""
	}
	return "; did you mean " + strings.Join(near, " or ") + "?"
}
