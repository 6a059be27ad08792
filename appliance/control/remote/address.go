package remote

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/config"
	"lunar/appliance/node/operation"
	"lunar/internal/durable"
)

const (
	addressFile = "api-address"   // in the state directory: the address that Move was given
	moveLimit   = 5 * time.Second // for the calls in progress when the port closes
	reasonOff   = "`lunarctl api enable` turns it on, as does api.address in the configuration"
)

// addressAtStart returns the configured address, or else the stored address.
func addressAtStart(d *Deps) string {
	if d.Config.Address != "" {
		return d.Config.Address
	}
	text, err := os.ReadFile(filepath.Join(d.StateDir, addressFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		d.Log.Error("the remote API stays off until `lunarctl api enable` is run again", "error", err)
	}
	return strings.TrimSpace(string(text))
}

// Address returns where the remote API should listen, or "" if it is off.
func (l *Listener) Address() string { return *l.address.Load() }

// ServesAt reports whether the remote API already listens at the address.
func (l *Listener) ServesAt(address string) bool {
	return config.SameListener(address, l.Address()) && l.Fault() == ""
}

// Move listens at another address, or nowhere for "", and stores the choice. After an error the remote API is where it
// was. Start must have been called.
func (l *Listener) Move(ctx context.Context, address string) (err error) {
	l.lifecycle.Lock()
	defer l.lifecycle.Unlock()
	if l.calls == nil {
		return operation.ErrStopping
	}
	restartAt := func(address string) error {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), moveLimit)
		defer cancel()
		l.halt(ctx)
		l.address.Store(&address)
		return l.serve(ctx)
	}
	before := l.Address()
	if err = restartAt(address); err != nil {
		err = api.Errorf(api.Refused, "the remote API cannot listen at %s: %v", address, err).
			WithHint("specify a free port with --address, or the console's address to share its port")
	} else {
		err = durable.ReplaceFile(filepath.Join(l.d.StateDir, addressFile), []byte(address+"\n"), durable.Private)
	}
	if err != nil {
		_ = restartAt(before) // a failure is retried, and reported by Fault
	}
	return err
}
