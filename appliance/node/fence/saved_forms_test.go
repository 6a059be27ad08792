package fence

import (
	"strings"
	"testing"
	"time"

	"lunar/appliance/internal/textfile/textfiletest"
)

// An agent runs in each form, or the error names the cause.
func TestAgentInSavedForms(t *testing.T) {
	for form, content := range textfiletest.Forms("#!/bin/sh\nexit 0\n") {
		command := []string{textfiletest.Write(t, "agent", content)}
		a := agentDriver{opts: AgentOptions{Command: command, Timeout: time.Hour}}
		if _, err := a.run(t.Context(), Victim{}); err != nil && !strings.Contains(err.Error(), "dos2unix") {
			t.Errorf("%s: %v", form, err)
		}
	}
}
