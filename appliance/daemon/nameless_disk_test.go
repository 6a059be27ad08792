package daemon

import (
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/volumes"
	"lunar/datapath/device"
	"lunar/datapath/filesystem"
)

// A disk without a serial number is named by each node's kernel, so one node's vdb is another's vdc.
func TestVolumeOnANamelessDiskIsKnownUnderAnotherName(t *testing.T) {
	dev, err := device.Open(disk(t))
	must(t, err)
	defer func() { must(t, dev.Close()) }()
	must(t, filesystem.Format(t.Context(), dev, filesystem.FormatOptions{}))
	dev.WWID = "name.vdc"
	table := volumes.NewTable()
	table.Add(records.Volume{ID: "1", Name: "other", WWID: "name.vda", UUID: "another file system"})
	must(t, table.CheckNew(dev, api.AddVolume{}))
	table.Add(records.Volume{ID: "2", Name: "live", WWID: "name.vdb", UUID: volumes.FileSystemID(dev)})
	apitest.WantRefusal(t, table.CheckNew(dev, api.AddVolume{Format: "xfs", Force: true}), api.Exists, "volume live")
}
