package help

import (
	"regexp"
	"strings"

	"github.com/spf13/cobra"
)

// UsageLine returns how a command is called.
func UsageLine(cmd *cobra.Command) string {
	return strings.TrimSuffix(cmd.UseLine(), " [flags]")
}

// The messages of cobra and pflag.
var (
	missingFlags = regexp.MustCompile(`^required flag\(s\) (.*) not set$`)
	wrongCount   = regexp.MustCompile(`^(accepts|requires) .* arg\(s\)`)
	wrongValue   = regexp.MustCompile(`^invalid argument (".*") for "(.*)" flag: (?:strconv\.Parse)?(Int|Uint|Bool)`)
	quotedValue  = regexp.MustCompile(`^invalid argument ".*" for "(.*)" flag: (".*)$`)
	valueKinds   = map[string]string{
		"Int": "an integer in the allowed range", "Uint": "an integer in the allowed range", "Bool": "true or false",
	}
)

// Reword rewrites cobra's errors in the style of lunarctl's own.
func Reword(cmd *cobra.Command, err error) string {
	text := err.Error()
	if wrongCount.MatchString(text) {
		return "wrong number of arguments: " + UsageLine(cmd)
	}
	if m := wrongValue.FindStringSubmatch(text); m != nil {
		return m[2] + ": " + m[1] + " is not " + valueKinds[m[3]]
	}
	if m := quotedValue.FindStringSubmatch(text); m != nil {
		return m[1] + ": " + m[2]
	}
	if m := missingFlags.FindStringSubmatch(text); m != nil {
		return "--" + strings.Join(strings.Split(strings.ReplaceAll(m[1], `"`, ""), ", "), " and --") + " is required"
	}
	return text
}
