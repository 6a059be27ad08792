package problemkind

import (
	"fmt"
	"hash/crc32"
	"strings"
)

// releasedIDs maps the start of each reworded text to the checksum of its released wording, so that its key stays.
var releasedIDs = map[string]string{
	"an administrator requested it":                     "9e96ebe2",
	"this node has no path to the LUN":                  "130c0f76",
	"the node is loading the extent maps of the images": "08b0b621",
	"this node cannot renew its cluster lease":          "5367c457",
	"a reservation on the LUN blocks writes":            "7ae446de",
	"this node may share a kernel with the coordinator": "d928f3f3",
	"no node serves a current copy of the mirror":       "0d1453d6",
	"A two-node cluster may lose quorum":                "540ad2d0",
	"Quorum at risk:":                                   "08218a12",
	"Start the other nodes:":                            "ed6b2fc0",
	"`lunarctl cluster leave --force` makes it":         "d0853fd0",
}

// IDOfText returns an ID for a problem that has only a fixed text.
func IDOfText(text string) string {
	for start, id := range releasedIDs {
		if strings.HasPrefix(text, start) {
			return id
		}
	}
	return fmt.Sprintf("%08x", crc32.ChecksumIEEE([]byte(text)))
}
