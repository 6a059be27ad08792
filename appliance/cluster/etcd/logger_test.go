package etcd

import (
	"log/slog"
	"strings"
	"testing"
)

func TestLoggerDropsDebugEntries(t *testing.T) {
	var out strings.Builder
	log := NewLogger(slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: slog.LevelDebug})), NewFatalHook())
	log.Debug("record")
	log.Info("election")
	if text := out.String(); strings.Contains(text, "record") || !strings.Contains(text, "election") {
		t.Errorf("logged %q", text)
	}
}
