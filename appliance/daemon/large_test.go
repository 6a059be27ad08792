package daemon

import (
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
)

// The error for an oversized image names the limit and a remedy.
func TestLargerThanTheFileSystemAllows(t *testing.T) {
	b := newTestNode(t)
	c, ctx := b.start(), t.Context()
	_, err := c.AddVolume(ctx, api.AddVolume{Device: b.disk(), Name: "Ext", Format: "ext4"})
	must(t, err)
	_, err = c.CreateImage(ctx, api.CreateImage{Image: "Ext/a.img", Size: 17 << 40})
	apitest.WantRefusal(t, err, api.Invalid, "does not support files of 17TiB", "--format xfs")
	_, err = c.CreateImage(ctx, api.CreateImage{Image: "Ext/a.img", Size: 1 << 20})
	must(t, err)
	_, err = c.ChangeImage(ctx, "Ext/a.img", api.ChangeImage{Size: 17 << 40})
	apitest.WantRefusal(t, err, api.Invalid, "does not support files of 17TiB", "--format xfs")
}
