package support

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"strings"
	"testing"
	"time"

	"lunar/appliance/machine/agent"
)

var leaks = []string{
	"rest:https://user:XXX@host/repo", "Post \"https://hooks.example.org/T0/XXX\": EOF", "password=\"a XXX\"",
	`error="login: secret=\"a XXX\""`, "rclone::s3,secret_access_key=XXX:bucket", "rclone::b2,account=a,key=XXX:bucket",
	"Authorization: Bearer XXX", "Unknown kernel command line parameters \"XXX\"", "one-time password: XXX",
	"-----BEGIN EC PRIVATE KEY-----\nXXX", "host: " + strings.Repeat("X", 64), "lunar-site-" + strings.Repeat("X", 50),
}

func TestRedact(t *testing.T) {
	for _, leak := range leaks {
		if got := redact(leak) + string(jsonFile("a", leak).Data); strings.Contains(got, "XXX") {
			t.Errorf("a secret remains: %s", got)
		}
	}
	const harmless = "lunar-slot-good.service: token ops expires; iqn.2026-01.lunar.test:a key=0x1 https://n1:9443"
	if got := redact(harmless); got != harmless {
		t.Errorf("too much is redacted: %s", got)
	}
}

func FuzzRedactJSON(f *testing.F) {
	for _, leak := range leaks {
		f.Add(leak)
	}
	f.Fuzz(func(t *testing.T, text string) {
		document, _ := json.Marshal(map[string]string{text: text})
		if got := redactJSON(document); !json.Valid(got) {
			t.Errorf("invalid: %s", got)
		}
	})
}

func TestLimitOfLogs(t *testing.T) {
	got := string(commandSource{"long", maxJournal, "seq 1000000 1700000"}.run(t.Context()).Data)
	lines := strings.Fields(strings.TrimPrefix(got, cutNote))
	if len(got) > maxJournal || !strings.HasPrefix(got, cutNote) || len(lines[0]) != 7 ||
		lines[len(lines)-1] != "1700000" {
		t.Errorf("%d bytes: %.60q", len(got), got)
	}
	total := 2 * maxAnswer
	for _, c := range commands {
		total += c.limit
	}
	if base64.StdEncoding.EncodedLen(total) > agent.MaxResult {
		t.Errorf("%d bytes do not fit into the agent's reply", total)
	}
}

func TestHangingCommand(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	got := string(commandSource{"hang", smallOutput, "sleep 600"}.run(ctx).Data)
	if !strings.Contains(got, "sleep failed") {
		t.Errorf("got %q", got)
	}
}
