package daemon

import (
	"os/exec"
	"testing"

	"lunar/appliance/api"
	"lunar/datapath/filesystem"
)

func TestUnreadableImageKeepsItsSnapshot(t *testing.T) {
	t.Run("copy-before-write", func(t *testing.T) { testUnreadableSnapshot(t, api.FormatCopyBeforeWrite, "chained", "2") })
	t.Run("reflink", func(t *testing.T) { testUnreadableSnapshot(t, api.FormatReflink, "snapshots", "1") })
}

// testUnreadableSnapshot needs the folder of that format's snapshots, and the number of links that their files have.
func testUnreadableSnapshot(t *testing.T, format api.SnapshotFormat, folder, links string) {
	b, device := newBackupNode(t, "db.img", "web.img")
	ctx := t.Context()
	_, err := b.client.SetSnapshotFormat(ctx, "Volume1", api.SetSnapshotFormat{Format: format})
	must(t, err)
	both := api.CreateSnapshot{Images: []string{"Volume1/db.img", "Volume1/web.img"}, Name: "s"}
	_, err = b.client.CreateSnapshot(ctx, both)
	must(t, err)
	inode := "path /" + filesystem.HiddenFolder + "/" + folder + "/s/db.img"
	must(t, b.client.OfflineVolume(ctx, "Volume1", false))
	damage(t, device, inode, "write -c core.nlinkv2 7") // which leaves the checksum wrong
	b.bringOnline()
	must(t, b.client.DeleteSnapshot(ctx, "Volume1/web.img@s", true))

	must(t, b.client.OfflineVolume(ctx, "Volume1", false))
	// It fails because of the checksum that it corrects.
	out, _ := exec.Command("xfs_db", "-x", "-c", inode, "-c", "write -d core.nlinkv2 "+links, device).CombinedOutput()
	t.Logf("%s", out)
	b.bringOnline()
	_, err = b.client.Revert(ctx, "Volume1/db.img@s", true)
	must(t, err)
}
