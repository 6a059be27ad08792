package restart

import (
	"context"

	"lunar/appliance/api"
	"lunar/appliance/machine/slot"
)

// firstWithNewVolumes precedes all versions that have the features copy-before-write and mirrors.
const firstWithNewVolumes = "0.8~"

// CheckVersion refuses an image whose version could not use one of the volumes. It refuses nothing if lunard does not
// answer, since the other image may be meant to repair lunard.
func (n Node) CheckVersion(ctx context.Context, version string) error {
	if version == "" || !slot.Older(version, firstWithNewVolumes) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	volumes, _ := n.Client.Volumes(ctx)
	for i := range volumes {
		switch v := &volumes[i]; {
		case v.Mirror != nil:
			return api.Errorf(api.Refused, "version %s cannot use volume %s, which is mirrored", version, v.Name).
				WithHint("first move its images to a shared disk with `lunarctl volume drain %s`, and eject it", v.Name)
		case v.NeedsCopyBeforeWrite:
			return api.Errorf(api.Refused, "version %s cannot use volume %s, which may have copy-before-write snapshots",
				version, v.Name).WithHint("first run: lunarctl snapshot convert %s", v.Name)
		}
	}
	return nil
}
