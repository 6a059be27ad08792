package shares

import (
	"context"
	"path/filepath"
	"time"

	"lunar/appliance/machine/agent"
	"lunar/internal/clock"
)

// The operations of the agent. The strings are the IDs of mounts.
const (
	mountOperation   agent.Operation[Share, string]    = "shares.mount"
	renewOperation   agent.Operation[string, struct{}] = "shares.renew"
	releaseOperation agent.Operation[string, struct{}] = "shares.release"
)

const (
	// Root holds the mount points. Any access below it may hang.
	Root = "/run/lunar-shares"

	leaseTime     = 30 * time.Second
	renewInterval = 3 * time.Second
)

// Mount has this node's agent mount a share. The mount lasts until release is called, or this process ends.
func Mount(ctx context.Context, local agent.Transport, s Share) (folder string, release func(), err error) {
	id, err := mountOperation.Call(ctx, local, s)
	if err != nil {
		return "", nil, err
	}
	// The next renewal makes up for a lost renewal, and the lease's expiry for a lost release.
	notify := func(ctx context.Context, operation agent.Operation[string, struct{}]) {
		ctx, cancel := context.WithTimeout(ctx, renewInterval)
		defer cancel()
		_, _ = operation.Call(ctx, local, id)
	}
	held, stop := context.WithCancel(context.WithoutCancel(ctx))
	done := make(chan struct{})
	go func() {
		defer close(done)
		for clock.Sleep(held, renewInterval) == nil {
			notify(held, renewOperation)
		}
		notify(context.WithoutCancel(held), releaseOperation)
	}()
	return filepath.Join(Root, id), func() { stop(); <-done }, nil
}
