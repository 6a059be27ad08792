package images

import (
	"strings"
	"testing"

	"lunar/appliance/node/export"
	"lunar/datapath/protocol"
)

// Under its former path, nothing would show that the image has holes in the place of data.
func TestIncompleteImageStaysInLostAndFound(t *testing.T) {
	var r export.RecoveredImage
	r.ID = 1
	r.Path = "lost+found/131" + protocol.IncompleteSuffix
	r.Origin = "vms/a.img"
	if got := obstacleOf(t.Context(), nil, r, 1); !strings.Contains(got, "may lack data") {
		t.Errorf("the obstacle is %q", got)
	}
}
