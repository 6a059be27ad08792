package secret

import "regexp"

// Until 0.10: release 0.8 quotes the command and the output of a failed hook in its errors, which events, alerts and
// the results of schedules and jobs have stored. The output has no delimiter, so the rest of the text goes too.
const (
	hookFailure  = `the hook(?:'s process| before the snapshot failed| after the snapshot failed)`
	withheldHook = "${1}[the command and its output are withheld]"
)

var (
	hookCommandInText = regexp.MustCompile(`(?s)(` + hookFailure + `.*?[:;] )command \\*".*`)
	hookCommandInJSON = regexp.MustCompile(`(` + hookFailure + `(?:[^"\\]|\\.)*?[:;] )command \\"(?:[^"\\]|\\.)*`)
)

// WithoutHookCommand cuts a message off where it quotes a hook's command.
func WithoutHookCommand(text string) string {
	return hookCommandInText.ReplaceAllString(text, withheldHook)
}

// WithoutHookCommands is WithoutHookCommand for each string of a JSON document.
func WithoutHookCommands(document []byte) []byte {
	return hookCommandInJSON.ReplaceAll(document, []byte(withheldHook))
}
