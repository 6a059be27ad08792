package validate

import (
	"cmp"
	"io/fs"
	"regexp"
	"slices"
	"strings"
)

// multipathFacts tells what multipath's files make of a LUN that Lunar serves.
type multipathFacts struct {
	Known       bool                        `json:"known,omitempty"` // a device section matches it
	Blacklisted bool                        `json:"blacklisted,omitempty"`
	Settings    map[string]multipathSetting `json:"settings,omitempty"`
}

// multipathSetting is the value that counts, and the section that has it.
type multipathSetting struct {
	Value   string `json:"value"`
	Section string `json:"section"`
}

// readMultipath follows multipath.conf(5): later files win over earlier ones, overrides over devices, and those
// over defaults.
func readMultipath(files *hostFiles) multipathFacts {
	all, folder := parseSections(files.text("etc/multipath.conf")), "/etc/multipath/conf.d"
	for _, defaults := range all.find("defaults") {
		folder = cmp.Or(defaults.value("config_dir"), folder)
	}
	more, _ := fs.Glob(files.root, strings.Trim(folder, "/")+"/*.conf")
	for _, path := range more {
		all.sections = append(all.sections, parseSections(files.text(path)).sections...)
	}
	devices := slices.DeleteFunc(all.find("devices", "device"), func(s *configSection) bool { return !matchesLunar(s) })
	out := multipathFacts{Known: len(devices) > 0, Settings: map[string]multipathSetting{}}
	for _, s := range slices.Concat(all.find("defaults"), devices, all.find("overrides")) {
		for _, setting := range s.settings {
			out.Settings[setting[0]] = multipathSetting{setting[1], s.name}
		}
	}
	byWWID, byDevice := listsLunar(all, "blacklist")
	wwidExcepted, deviceExcepted := listsLunar(all, "blacklist_exceptions")
	out.Blacklisted = byWWID && !wwidExcepted || byDevice && !deviceExcepted
	return out
}

// listsLunar looks at the two kinds of entries apart, since an exception lifts only an entry of its own kind.
func listsLunar(all *configSection, list string) (byWWID, byDevice bool) {
	for _, s := range all.find(list) {
		byWWID = byWWID || slices.ContainsFunc(s.settings, func(setting [2]string) bool {
			return setting[0] == "wwid" && matchesEntry(setting[1], guestWWID)
		})
	}
	return byWWID, slices.ContainsFunc(all.find(list, "device"), matchesLunar)
}

func matchesLunar(device *configSection) bool {
	return matchesEntry(device.value("vendor"), "LUNAR") && matchesEntry(device.value("product"), guestProduct)
}

// guestProduct is the product that Lunar's targets report to INQUIRY.
const guestProduct = "Virtual Disk"

// matchesEntry applies a regular expression of multipath, which a leading "!" inverts. A lone "*" matches all.
func matchesEntry(pattern, text string) bool {
	pattern, inverted := strings.CutPrefix(pattern, "!")
	matched, _ := regexp.MatchString(pattern, text)
	return (matched || pattern == "*") != inverted
}
