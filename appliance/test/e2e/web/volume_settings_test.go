package web

import (
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/test/lab/labtest"
)

// TestVolumeSettings changes a setting of each kind in one form.
func TestVolumeSettings(t *testing.T) {
	s := newSingleNode(t)
	labtest.Check(t, s.node.Script(s.ctx, "volume add "+s.empty.Path+" --format xfs"))
	s.signIn("operator", password)
	s.navigate("volumes")
	s.clickButtons("Settings …", "Set")
	s.awaitText("The settings of Volume1 are unchanged")
	s.awaitNoDialog()

	s.clickButtons("Settings …")
	s.choose("allocationUnit", "16384")
	s.click(field("autoGrow"))
	s.click(field("autoDefragment"))
	s.click(field("readCache"))
	s.screenshotVariants("volume-settings")
	s.clickButtons("Set")
	s.awaitText("The settings of Volume1 are changed")
	client := api.NewClient(s.node.Socket)
	defer client.Close()
	v, err := client.Volume(s.ctx, "Volume1")
	labtest.Check(t, err)
	if v.AllocationUnit != 16<<10 || !v.AutoGrow || v.AutoDefragment.On || *v.ReadCache ||
		v.SnapshotFormat != api.FormatCopyBeforeWrite {
		t.Errorf("the volume is %+v", v.Volume)
	}
	s.awaitNoDialog()
	s.clickButtons("Details")
	s.awaitText("none: the volume's setting is off")
	s.checkNoErrors()
}

// waitingJobScript makes the list of jobs show one that waits for memory.
const waitingJobScript = `((real) => { window.fetch = async (path, options) => path.endsWith('/jobs')
	? Response.json([{ kind: 'backup', object: 'Volume1', since: new Date(), total: 1, waitsFor: 'memory' }])
	: real(path, options); })(window.fetch.bind(window))`

func TestWaitForMemoryIsShown(t *testing.T) {
	s := newSingleNode(t)
	s.signIn("operator", password)
	s.navigate("volumes")
	labtest.Check(t, s.eval(waitingJobScript, nil))
	s.awaitText("Waits for memory")
	s.checkNoErrors()
}
