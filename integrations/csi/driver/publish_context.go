package driver

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"lunar/integrations/csi/host"
)

// maxPortals bounds the paths of a volume.
const maxPortals = 32

// These values become arguments of programs, and file names in open-iscsi's database.
var (
	iqnForm    = regexp.MustCompile(`^iqn\.[a-z0-9.:-]{1,219}$`)
	naaForm    = regexp.MustCompile(`^([0-9a-f]{16}){1,2}$`)
	portalForm = regexp.MustCompile(`^(\w[\w.-]{0,252}|\[[0-9a-f:.]{2,45}\]):\d{1,5}$`)
)

// publishContext encodes what a node needs to log in. Kubernetes stores it across upgrades, and
// shows it to many, so it holds no secret.
func publishContext(l host.LUN) map[string]string {
	c := map[string]string{
		"initiator": l.Initiator, "target": l.Target, "lun": fmt.Sprint(l.Number), "naa": l.NAA,
		"portals": strings.Join(l.Portals[:min(len(l.Portals), maxPortals)], ","),
	}
	if l.Discover {
		c["discover"] = "true"
	}
	if l.CHAPUser != "" {
		c["chapUser"] = l.CHAPUser
	}
	return c
}

func parsePublishContext(c map[string]string) (host.LUN, error) {
	number, err := strconv.ParseUint(c["lun"], 10, 16)
	l := host.LUN{
		Initiator: c["initiator"], Target: c["target"], Number: uint16(number), NAA: c["naa"],
		Portals: strings.SplitN(c["portals"], ",", maxPortals), Discover: c["discover"] == "true",
		CHAPUser: c["chapUser"],
	}
	if err != nil || !iqnForm.MatchString(l.Initiator) || !iqnForm.MatchString(l.Target) || !naaForm.MatchString(l.NAA) {
		return l, invalid("the publish context lacks a valid initiator, target, lun or naa")
	}
	return l, checkPortals(l.Portals)
}

func checkPortals(portals []string) error {
	for _, portal := range portals {
		if !portalForm.MatchString(portal) {
			return invalid("%.64q is not a valid portal: write it as HOST:PORT", portal)
		}
	}
	return nil
}
