package main

import (
	"bytes"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"lunar/appliance/cmd/lunarctl/help"
)

func commands(t *testing.T) (root *cobra.Command, all []*cobra.Command) {
	t.Helper()
	root = (&cli{out: &bytes.Buffer{}, err: &bytes.Buffer{}}).root()
	help.Walk(root, func(c *cobra.Command) {
		for up := c; up != nil; up = up.Parent() {
			if up.Hidden {
				return
			}
		}
		all = append(all, c)
	})
	return root, all
}

// invocation matches a call of lunarctl up to a pipe, a redirection or a comment.
var invocation = regexp.MustCompile(`lunarctl ([^|<>#]*)`)

// TestExamples checks that each command has an example, and that the example parses.
func TestExamples(t *testing.T) {
	root, all := commands(t)
	for _, c := range all {
		path := strings.TrimPrefix(c.CommandPath(), "lunarctl ")
		if c.Example == "" {
			t.Errorf("%s has no example", path)
		}
		if c.HasSubCommands() {
			continue
		}
		for line := range strings.Lines(c.Example) {
			m := invocation.FindStringSubmatch(line)
			if m == nil {
				t.Errorf("%s: %q does not call lunarctl", path, line)
				continue
			}
			args := strings.Fields(regexp.MustCompile(`'[^']*'`).ReplaceAllString(m[1], "quoted"))
			found, rest, err := root.Find(args)
			if err != nil || found.CommandPath() != c.CommandPath() {
				t.Errorf("%q leads to %s, %v", line, found.CommandPath(), err)
				continue
			}
			found.Flags().VisitAll(func(f *pflag.Flag) { f.Changed = false })
			if err := found.ParseFlags(rest); err != nil {
				t.Errorf("%q: %v", line, err)
			}
			if err := found.ValidateArgs(found.Flags().Args()); err != nil {
				t.Errorf("%q: %v", line, err)
			}
			if err := found.ValidateRequiredFlags(); err != nil {
				t.Errorf("%q: %v", line, err)
			}
		}
	}
}

// TestHelpFits: no line of a help text is wider than a small terminal.
func TestHelpFits(t *testing.T) {
	_, all := commands(t)
	for _, c := range all {
		var out bytes.Buffer
		c.SetOut(&out)
		if err := c.Help(); err != nil {
			t.Fatal(err)
		}
		_, text, _ := strings.Cut(out.String(), "Usage:")
		for line := range strings.Lines(out.String()) {
			example := strings.Contains(c.Example, strings.TrimSpace(line))
			if utf8.RuneCountInString(strings.TrimRight(line, "\n")) > help.DefaultWidth && !example {
				t.Errorf("%s: %q", c.CommandPath(), line)
			}
		}
		if !strings.Contains(text, "Flags:") {
			t.Errorf("%s: the help is cut: %q", c.CommandPath(), out.String())
		}
		c.LocalFlags().VisitAll(func(f *pflag.Flag) {
			if name, _ := pflag.UnquoteUsage(f); strings.Contains(name, " ") {
				t.Errorf("%s --%s: back quotes make %q the name of its value", c.CommandPath(), f.Name, name)
			}
		})
	}
}

// TestEveryArgumentCompletes: each argument that a usage names has a way to be completed, and no other argument has.
func TestEveryArgumentCompletes(t *testing.T) {
	t.Setenv("LUNAR_SOCKET", filepath.Join(t.TempDir(), "none"))
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	c := &cli{out: &bytes.Buffer{}, err: &bytes.Buffer{}}
	help.Walk(c.root(), func(cmd *cobra.Command) {
		if cmd.HasSubCommands() {
			return
		}
		if cmd.ValidArgsFunction == nil {
			t.Errorf("%s: set ValidArgsFunction with completeArguments", cmd.CommandPath())
			return
		}
		cmd.SetContext(t.Context())
		names := argumentNames(cmd)
		repeats := strings.Contains(strings.Join(names, " "), "...")
		for at := range len(names) + 1 {
			c.client = nil // a completion connects, unless it is one of file names
			_, directive := cmd.ValidArgsFunction(cmd, slices.Repeat([]string{"V/a"}, at), "")
			completes := c.client != nil || directive == cobra.ShellCompDirectiveDefault
			if want := at < len(names) || repeats; completes != want {
				t.Errorf("%s: argument %d completes: %t, want %t", cmd.UseLine(), at+1, completes, want)
			}
		}
	})
}
