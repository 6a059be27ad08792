package web

import (
	"errors"
	"os"
	"strings"
	"testing"

	"lunar/appliance/test/lab/labtest"
)

// TestDisasterInTheConsole destroys south, reinstalls north, fails over, rebuilds south and fails back.
// Backups run again after each failover.
func TestDisasterInTheConsole(t *testing.T) {
	ctx, l := openLab(t)
	a, b := startBrowser(t), startBrowser(t)
	south, north := newConsoleSite(ctx, l, a, "south"), newConsoleSite(ctx, l, b, "north")
	file, err := l.RandomFile("db.img", 64*mib, 4)
	labtest.Check(t, err)
	backups := l.Path(backupRoot + "/nas")
	labtest.Check(t, os.MkdirAll(backups, 0o700))
	labtest.Check(t, south.node.Script(ctx, "image import "+file+" Volume1/db.img", "target create --allow all "+target,
		"target map "+target+" Volume1/db.img",
		"schedule create nightly backup Volume1 --when 02:30 --keep 3 --node south --to "+backups))
	labtest.Check(t, south.node.ReplicateTo(ctx, north.node, "Volume1"))
	labtest.Check(t, north.node.Script(ctx, "cluster init"))
	labtest.Check(t, errors.Join(south.node.Stop(), north.node.Stop()))

	north = installConsoleSite(ctx, l, b, "north2", north.disk)
	north.clickButtons("Volumes", "Add existing volume …", "Add")
	north.typeInto("confirm", north.disk)
	north.screenshotVariants("volume-take-over")
	north.clickButtons("Take over")
	north.awaitNoDialog()
	north.clickButtons("Replication", "Fail over …")
	north.choose("kind", "unplanned")
	north.choose("identity", "keep")
	north.typeInto("confirm", "vms")
	north.clickButtons("Fail over")
	north.expectServed(file)
	north.resumeBackups()

	south = newConsoleSite(ctx, l, a, "south2")
	south.clickButtons("Create a token …")
	south.typeInto("name", "north")
	south.typeInto("allow", "Volume1")
	south.clickButtons("Create token")
	south.confirmIdentity(password)
	token := south.copyables()[0]
	south.clickButtons("Done")
	north.clickButtons("Replication", "Pair with a token …")
	north.typeInto("name", "south")
	north.typeInto("token", token)
	north.typeInto("allow", "Volume1/south")
	north.clickButtons("Pair")
	north.confirmIdentity(password)
	north.awaitNoDialog()
	north.clickButtons("Run now …", "Run")
	north.awaitText("was replicated")
	south.takeOver(north, file)
	labtest.Check(t, south.node.Script(ctx, "image show Volume1/db.img"))
	south.resumeBackups()
	points, err := south.node.Ctl(ctx, "backup", "points", "--from", backups)
	if err != nil || strings.Count(points, "nightly") != 2 {
		t.Errorf("want a restore point from each site: %s, %v", points, err)
	}
}

// resumeBackups approves and runs the schedule that came with a failover.
func (s *consoleSite) resumeBackups() {
	s.t.Helper()
	s.navigate("protection")
	s.awaitText("Awaiting approval")
	s.screenshotVariants("schedules-waiting")
	s.clickButtons("Approve …")
	s.awaitText("This cluster has no node")
	s.screenshotVariants("schedule-approve")
	s.clickButtons("Approve")
	s.awaitNoDialog()
	s.clickButtons("Run now …", "Run")
	s.awaitText("nightly finished:")
}
