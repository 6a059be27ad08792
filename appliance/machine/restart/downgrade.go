package restart

import (
	"context"

	"lunar/appliance/api"
	"lunar/appliance/machine/slot"
)

// firstWithCopyBeforeWrite precedes all versions that have the feature copy-before-write.
const firstWithCopyBeforeWrite = "0.8~"

// CheckVersion refuses an image whose version could not use one of the volumes. It refuses nothing if lunard does not
// answer, since the other image may be meant to repair lunard.
func (n Node) CheckVersion(ctx context.Context, version string) error {
	if version == "" || !slot.Older(version, firstWithCopyBeforeWrite) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	volumes, _ := n.Client.Volumes(ctx)
	for i := range volumes {
		if v := &volumes[i]; v.NeedsCopyBeforeWrite {
			return api.Errorf(api.Refused, "version %s cannot use volume %s, which may have copy-before-write snapshots",
				version, v.Name).WithHint("first run: lunarctl snapshot convert %s", v.Name)
		}
	}
	return nil
}
