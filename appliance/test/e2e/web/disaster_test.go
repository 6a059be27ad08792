package web

import (
	"errors"
	"testing"

	"lunar/appliance/test/lab/labtest"
)

// TestDisasterInTheConsole destroys south, reinstalls north, fails over, rebuilds south and fails back.
func TestDisasterInTheConsole(t *testing.T) {
	ctx, l := openLab(t)
	a, b := startBrowser(t), startBrowser(t)
	south, north := newConsoleSite(ctx, l, a, "south"), newConsoleSite(ctx, l, b, "north")
	file, err := l.RandomFile("db.img", 64*mib, 4)
	labtest.Check(t, err)
	labtest.Check(t, south.node.Script(ctx, "image import "+file+" Volume1/db.img", "target create "+target,
		"target map "+target+" Volume1/db.img"))
	labtest.Check(t, south.node.ReplicateTo(ctx, north.node, "Volume1"))
	labtest.Check(t, north.node.Script(ctx, "cluster init")) // which marks the disk as its own
	labtest.Check(t, errors.Join(south.node.Stop(), north.node.Stop()))

	north = installConsoleSite(ctx, l, b, "north2", north.disk)
	north.clickButtons("Volumes", "Add existing volume …", "Add")
	north.typeInto("confirm", north.disk)
	north.screenshotVariants("volume-take-over")
	north.clickButtons("Take over")
	north.awaitNoDialog()
	north.clickButtons("Replication", "Fail over …")
	north.choose("kind", "unplanned")
	north.typeInto("confirm", "vms")
	north.clickButtons("Fail over")
	north.expectServed(file)

	south = newConsoleSite(ctx, l, a, "south2")
	south.clickButtons("Create a token …")
	south.typeInto("name", "north")
	south.typeInto("allow", "Volume1")
	south.clickButtons("Create token")
	token := south.copyables()[0]
	south.clickButtons("Done")
	north.clickButtons("Pair with a token …")
	north.typeInto("name", "south")
	north.typeInto("token", token)
	north.typeInto("allow", "Volume1/south")
	north.clickButtons("Pair")
	north.awaitNoDialog()
	north.clickButtons("Run now …", "Run")
	north.awaitText("was replicated")
	south.takeOver(north, file)
	labtest.Check(t, south.node.Script(ctx, "image show Volume1/db.img"))
}
