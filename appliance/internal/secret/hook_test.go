package secret

import (
	"encoding/json"
	"strings"
	"testing"
)

func TestWithoutHookCommand(t *testing.T) {
	const quoted = `command "db -p \"hunter2\"": exit status 3: denied` + "\n\"hunter2\"\\"
	for _, start := range []string{
		"hook of V/a: the hook before the snapshot failed: ",
		"the hook after the snapshot failed: not finished within the hook's limit of 15s: ",
		"the hook's process: signal: killed; ",
	} {
		text := WithoutHookCommand(start + quoted)
		if !strings.HasPrefix(text, start) || strings.Contains(text, "hunter2") {
			t.Errorf("text: %s", text)
		}
		document, _ := json.Marshal([]string{start + quoted, `; command "kept"`})
		var got []string
		err := json.Unmarshal(WithoutHookCommands(document), &got)
		if err != nil || len(got) != 2 || got[0] != text || got[1] != `; command "kept"` {
			t.Errorf("JSON: %q, %v", got, err)
		}
	}
}
