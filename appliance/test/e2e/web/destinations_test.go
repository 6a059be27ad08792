package web

import (
	"context"
	"os"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/backupserver"
	"lunar/appliance/test/lab/labtest"
)

func TestNamedDestination(t *testing.T) {
	if os.Getenv("LUNAR_MINIO") == "" {
		t.Skip("run by `make suite NAME=install`")
	}
	const address = "192.0.2.78" // the console refuses a loopback address
	_, err := lab.Run(t.Context(), "ip", "address", "add", address, "dev", "lo")
	labtest.Check(t, err)
	t.Cleanup(func() { _, _ = lab.Run(context.Background(), "ip", "address", "del", address+"/32", "dev", "lo") })
	spec := backupserver.StartS3(t, address+":9000").Spec(address)
	s := newProtectedNode(t)
	labtest.Check(t, s.node.Script(s.ctx, "volume add "+s.empty.Path+" --format xfs",
		"image create Volume1/db.img --size 16MiB",
		"target create --allow all "+target, "target map "+target+" Volume1/db.img"))
	file := s.fillDisk()
	s.signIn("operator", password)
	s.clickButtons("Protection", "Destinations", "Add destination")
	s.screenshot("destination-nfs")
	s.choose("type", "s3")
	s.typeInto("endpoint", " "+spec.Server+"/ ")
	s.typeInto("bucket", spec.Share)
	s.typeInto("accessKey", spec.User)
	s.typeInto("secretKey", "wrong-secret")
	const passphrase = "a long passphrase"
	s.typeInto("passphrase", passphrase)
	s.typeInto("passphraseAgain", passphrase+"x")
	s.clickButtons("Test and add")
	s.awaitText("The two entries do not match")
	s.typeInto("passphraseAgain", passphrase)
	s.clickButtons("Test and add")
	s.awaitText("the secret key is wrong")
	s.screenshot("destination-refused")
	s.typeInto("secretKey", spec.Secret)
	s.clickButtons("Test and add")
	s.awaitText("The test passed on every node")
	s.click(inRow("dest:backups", "Test"))
	s.awaitText("Passed")
	s.closeDialogs()

	s.clickButtons("Schedules", "New schedule …")
	s.waitFor("the offered destination", field("to")+"?.value === 'dest:backups'")
	s.clickButtons("Create")
	s.awaitNoDialog()
	s.clickButtons("Destinations")
	s.click(inRow("dest:backups", "Remove …"))
	s.clickButtons("Remove")
	s.awaitText("is in use by schedule")
	s.closeDialogs()
	s.click(inRow("dest:backups", "Change …"))
	s.typeInto("secretKey", spec.Secret)
	s.typeInto("bucket", spec.Share+"/north")
	s.clickButtons("Test and save")
	s.awaitText(spec.Server + "/backups/north")
	s.screenshotVariants("destinations")

	// The passphrase has survived the change, and does not count as root's.
	_, err = s.client.CreateSchedule(s.ctx, api.ScheduleSpec{
		Name: "db", Task: api.TaskDatabase, When: "0 0 29 2 *", Keep: "2", To: "dest:backups", Encrypt: true,
	})
	apitest.WantRefusal(t, err, api.Refused, "was set in the console")

	labtest.Check(t, s.node.Script(s.ctx, "backup run Volume1 --to dest:backups"))
	url := s.node.Export(target, 0).URLs[0]
	_, err = lab.QemuIO(s.ctx, url, "write -P 1 0 1M")
	labtest.Check(t, err)
	s.clickButtons("Restore points")
	s.click(row("Volume1"))
	s.clickButtons("Restore …")
	s.choose("how", "in-place")
	s.clickButtons("Restore")
	s.awaitText("Volume1/db.img is restored")
	labtest.Check(t, lab.Equal(s.ctx, file, url))
	s.checkNoErrors()
}
