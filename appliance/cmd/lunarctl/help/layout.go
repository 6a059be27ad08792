package help

import (
	"strings"
	"unicode/utf8"

	"github.com/spf13/cobra"
)

// Help texts follow the terminal's width, from half of DefaultWidth to maxWidth.
const (
	DefaultWidth = 80 // used if there is no terminal
	maxWidth     = 120
)

const helpTemplate = `{{with (or .Long .Short)}}{{. | trimTrailingWhitespaces | wrap 0}}

{{end}}{{if or .Runnable .HasSubCommands}}{{.UsageString}}{{end}}`

const usageTemplate = `Usage:{{if .HasAvailableSubCommands}}
  {{.CommandPath}} COMMAND{{else}}
{{.UseLine | wrap 2}}{{end}}{{if .Aliases}}

Aliases:
  {{.NameAndAliases}}{{end}}{{if .HasExample}}

Examples:
{{.Example}}{{end}}{{if .HasAvailableSubCommands}}

Available Commands:{{range .Commands}}{{if (or .IsAvailableCommand (eq .Name "help"))}}
{{entry .Name .NamePadding .Short}}{{end}}{{end}}{{end}}{{if .HasAvailableLocalFlags}}

Flags:
{{flags .LocalFlags | trimTrailingWhitespaces}}{{end}}{{if .HasAvailableInheritedFlags}}

Global Flags:
{{flags .InheritedFlags | trimTrailingWhitespaces}}{{end}}{{if .HasAvailableSubCommands}}

Use "{{.CommandPath}} COMMAND --help" for more information.{{end}}
`

// layOut installs help templates that fit a terminal of so many columns; 0 is no terminal.
func layOut(root *cobra.Command, columns int) {
	width := DefaultWidth
	if columns > 0 {
		width = min(max(columns, DefaultWidth/2), maxWidth)
	}
	cobra.AddTemplateFunc("wrap", func(indent int, text string) string { return wrap(text, indent, width) })
	cobra.AddTemplateFunc("entry", func(name string, padding int, short string) string {
		column := 2 + padding + 1
		text := strings.TrimLeft(wrap(short, column, width), " ")
		return "  " + name + strings.Repeat(" ", column-2-len(name)) + text
	})
	cobra.AddTemplateFunc("flags", func(f interface{ FlagUsagesWrapped(int) string }) string { return f.FlagUsagesWrapped(width) })
	root.SetHelpTemplate(helpTemplate)
	root.SetUsageTemplate(usageTemplate)
}

// wrap reflows paragraphs to width and indents them. It keeps lines that begin with white space.
func wrap(text string, indent, width int) string {
	var out strings.Builder
	column := 0 // 0: at the start of a line
	end := func() {
		if column > 0 {
			out.WriteByte('\n')
		}
		column = 0
	}
	for line := range strings.SplitSeq(text, "\n") {
		if line == "" || line[0] == ' ' || line[0] == '\t' {
			end()
			out.WriteString(line + "\n")
			continue
		}
		for word := range strings.FieldsSeq(line) {
			n := utf8.RuneCountInString(word)
			if column > indent && column+1+n > width {
				end()
			}
			if column == 0 {
				out.WriteString(strings.Repeat(" ", indent))
				column = indent
			} else {
				out.WriteByte(' ')
				column++
			}
			out.WriteString(word)
			column += n
		}
	}
	return strings.TrimRight(out.String(), "\n")
}

// indent prefixes each line with two spaces.
func indent(lines string) string {
	if lines == "" {
		return ""
	}
	return "  " + strings.ReplaceAll(strings.TrimSpace(lines), "\n", "\n  ")
}
