package hook

import (
	"strings"
	"testing"

	"lunar/appliance/internal/textfile/textfiletest"
)

// A script runs in each form, or the error names the cause.
func TestScriptInSavedForms(t *testing.T) {
	for form, content := range textfiletest.Forms("#!/bin/sh\nexit 0\n") {
		script := textfiletest.Write(t, "freeze", content)
		if _, err := runShell(t.Context(), script+" db", nil); err != nil && !strings.Contains(err.Error(), "dos2unix") {
			t.Errorf("%s: %v", form, err)
		}
	}
	_, err := runShell(t.Context(), textfiletest.Write(t, "freeze", "#!/bin/sh\necho no; exit 1\n"), nil)
	if err == nil || strings.Contains(err.Error(), "dos2unix") {
		t.Errorf("a clean script that fails: %v", err)
	}
}
