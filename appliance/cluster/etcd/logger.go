package etcd

import (
	"context"
	"fmt"
	"log/slog"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// NewLogger returns a zap logger that writes to log at a lower level, since etcd reports routine
// events as info and warnings. hook handles Fatal and Panic entries.
func NewLogger(log *slog.Logger, hook *FatalHook) *zap.Logger {
	core := slogCore{log.With("component", "etcd")}
	return zap.New(core, zap.WithFatalHook(hook), zap.WithPanicHook(hook))
}

// FatalHook handles etcd's Fatal and Panic log entries. During startup it panics, which StartMember
// turns into an error. Later it ends only the calling goroutine: the member stops answering, but
// the data path does not need it and continues.
type FatalHook struct {
	Running atomic.Bool // set by the owner when startup is over
	once    sync.Once
	Died    chan struct{} // closed at the first fatal entry after startup
}

// NewFatalHook returns a hook for a member that is about to start.
func NewFatalHook() *FatalHook { return &FatalHook{Died: make(chan struct{})} }

// OnWrite implements zapcore.CheckWriteHook.
func (w *FatalHook) OnWrite(e *zapcore.CheckedEntry, fields []zapcore.Field) {
	if w.Running.Load() {
		w.once.Do(func() { close(w.Died) })
		runtime.Goexit()
	}
	for _, f := range fields {
		if cause, ok := f.Interface.(error); ok {
			panic(fmt.Errorf("%s: %w", e.Message, cause))
		}
	}
	panic(e.Message)
}

// slogCore is a zapcore.Core over slog.
type slogCore struct{ log *slog.Logger }

func slogLevel(l zapcore.Level) slog.Level {
	switch {
	case l >= zapcore.DPanicLevel:
		return slog.LevelError
	case l >= zapcore.ErrorLevel:
		return slog.LevelWarn
	default:
		return slog.LevelDebug
	}
}

// Enabled implements zapcore.Core. It drops etcd's debug entries, which contain whole records.
func (c slogCore) Enabled(l zapcore.Level) bool {
	return l > zapcore.DebugLevel && c.log.Enabled(context.Background(), slogLevel(l))
}

// With implements zapcore.Core.
func (c slogCore) With(fields []zapcore.Field) zapcore.Core {
	return slogCore{c.log.With(attributes(fields)...)}
}

// Check implements zapcore.Core.
func (c slogCore) Check(e zapcore.Entry, ce *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if c.Enabled(e.Level) {
		return ce.AddCore(e, c)
	}
	return ce
}

// Write implements zapcore.Core.
func (c slogCore) Write(e zapcore.Entry, fields []zapcore.Field) error {
	level := slogLevel(e.Level)
	if e.Message == "failed to update storage version" && strings.Contains(fmt.Sprint(attributes(fields)), "missing term") {
		level = slog.LevelDebug // a new database has no term yet, and etcd tries again
	}
	c.log.Log(context.Background(), level, e.Message, attributes(fields)...)
	return nil
}

// Sync implements zapcore.Core.
func (slogCore) Sync() error { return nil }

func attributes(fields []zapcore.Field) []any {
	m := zapcore.NewMapObjectEncoder()
	for _, f := range fields {
		f.AddTo(m)
	}
	out := make([]any, 0, len(m.Fields))
	for k, v := range m.Fields {
		out = append(out, slog.Any(k, v))
	}
	return out
}
