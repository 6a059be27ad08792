package device

import (
	"path/filepath"
	"strings"
)

// lunarVendor is the vendor that Lunar's targets report to INQUIRY.
const lunarVendor = "LUNAR"

// LunarLUN returns the identity of the LUN on which the device lies, if a Lunar cluster serves that LUN, or
// "". The device may be the LUN, or a partition, map or logical volume above it. It reads only sysfs.
func LunarLUN(path string) string { return lunarLUNAt(sysOf(path)) }

func lunarLUNAt(sys string) string {
	if readAttr(sys, "partition") != "" {
		sys = diskFolder(sys)
	}
	if strings.TrimSpace(readAttr(sys, "device/vendor")) == lunarVendor {
		wwid, _ := identify(sys)
		return wwid
	}
	below, _ := filepath.Glob(sys + "/slaves/*")
	for _, b := range below {
		if wwid := lunarLUNAt(b); wwid != "" {
			return wwid
		}
	}
	return ""
}
