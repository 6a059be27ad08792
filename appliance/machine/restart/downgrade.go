package restart

import (
	"context"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/machine/slot"
	"lunar/internal/release"
)

// firstWithMD precedes all versions that have api.FeatureMDMirrors.
const firstWithMD = "0.9~"

// CheckVersion refuses an image that is too old for a downgrade. It refuses nothing if lunard does not answer: lunard
// may be waiting for nodes of that old release, or the other image may be meant to repair lunard.
func (n Node) CheckVersion(ctx context.Context, version string) error {
	if version == "" || !slot.Older(version, firstWithMD) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	if !slot.Older(version, release.Previous+"~") {
		return n.checkNoConvertedCopy(ctx, version)
	}
	if _, err := n.Client.Version(ctx); err == nil {
		return api.Errorf(api.Refused, "version %s cannot use this node's volumes or cluster", version).
			WithHint("a downgrade is possible only to release %s", release.Previous)
	}
	return nil
}

// checkNoConvertedCopy refuses a version of release 0.8 if this node has a copy that it could not attach.
func (n Node) checkNoConvertedCopy(ctx context.Context, version string) error {
	self, err := n.Client.Version(ctx)
	if err != nil {
		return nil //nolint:nilerr // see CheckVersion
	}
	volumes, err := n.Client.Volumes(ctx)
	if err != nil {
		return err
	}
	isOwn := func(c api.MirrorCopy) bool { return c.Node == self.Node }
	for i := range volumes {
		if m := volumes[i].Mirror; m != nil && !m.Unconverted && slices.ContainsFunc(m.Copies, isOwn) {
			name := volumes[i].Name
			return api.Errorf(api.Refused, "version %s cannot use this node's copy of volume %s", version, name).
				WithHint("0.8 cannot read the new mirror format; remove the copy, or back up and eject the volume")
		}
	}
	return nil
}
