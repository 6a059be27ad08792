package machines

import (
	"context"

	"lunar/appliance/api"
	"lunar/appliance/machine/maintenance"
)

// OnTrial reports whether this machine runs an image that it may yet give up for the previous one.
func (r *Relay) OnTrial(ctx context.Context) (bool, error) {
	if r.Local.Socket == "" {
		return false, nil
	}
	boot, err := maintenance.ReadBoot.Call(ctx, r.Local, struct{}{})
	if api.CodeOf(err) == api.Refused { // a package installation
		return false, nil
	}
	return boot.Trial, err
}
