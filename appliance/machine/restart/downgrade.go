package restart

import (
	"context"

	"lunar/appliance/api"
	"lunar/appliance/machine/slot"
	"lunar/internal/release"
)

// CheckVersion refuses an image that is too old for a downgrade. It refuses nothing if lunard does not answer: lunard may
// be waiting for nodes of that old release, or the other image may be meant to repair lunard.
func (n Node) CheckVersion(ctx context.Context, version string) error {
	if version == "" || !slot.Older(version, release.Previous+"~") {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	if _, err := n.Client.Version(ctx); err == nil {
		return api.Errorf(api.Refused, "version %s cannot use this node's volumes or cluster", version).
			WithHint("a downgrade is possible only to release %s", release.Previous)
	}
	return nil
}
