package device

import (
	"encoding/hex"
	"slices"
	"strings"
	"unicode"
)

// placeholderWords are what firmware and drivers report in place of a serial number, in lower case
// and without blanks or punctuation.
var placeholderWords = []string{
	"null", "nil", "none", "na", "empty", "unknown", "invalid", "notspecified", "notavailable", "notapplicable",
	"default", "defaultstring", "tobefilledbyoem", "serial", "serialnumber", "noserial", "noserialnumber",
	"123456789", "0123456789", "1234567890", "0123456789abcdef", "123456789abc",
}

// isPlaceholder reports whether a candidate for an identity is one that any number of disks may have.
func isPlaceholder(wwid string) bool {
	wwid = pathWWID(wwid)
	kind, value, _ := strings.Cut(wwid, ".")
	switch kind {
	case "serial", "eui", "uuid":
		return isFiller(value)
	case "naa": // its first digit says how it is built
		return value == "" || isFiller(value[1:])
	case "t10": // vendor, model and serial number; a short last word may be a LUN's number
		const shortest = 4
		last := value[strings.LastIndexByte(value, '_')+1:]
		return isFiller(value) || len(last) >= shortest && isFiller(last)
	case "nvme": // vendor, serial number and model in hexadecimal, namespace
		if fields := strings.Split(value, "-"); len(fields) == 4 {
			serial, err := hex.DecodeString(fields[1])
			return err == nil && isFiller(string(serial))
		}
	}
	return isFiller(strings.TrimPrefix(wwid, mapPrefix))
}

// isFiller reports whether a serial number is blank, all zeroes, all ones or one of placeholderWords.
func isFiller(serial string) bool {
	text := strings.Map(func(r rune) rune {
		if unicode.IsLetter(r) || unicode.IsDigit(r) {
			return unicode.ToLower(r)
		}
		return -1
	}, serial)
	const fewestOnes = 8 // digits; fewer may be a name
	return strings.Trim(text, "0") == "" || len(text) >= fewestOnes && strings.Trim(text, "f") == "" ||
		slices.Contains(placeholderWords, text)
}

// HasPlaceholder reports whether wwid is a placeholder that the device at path reports. No device has
// one as its identity, but a volume that an older release has added may be stored under one.
func HasPlaceholder(path, wwid string) bool { return hasPlaceholderAt(sysOf(path), wwid) }

func hasPlaceholderAt(sys, wwid string) bool {
	if disk, _, _ := strings.Cut(pathWWID(wwid), "-part"); !isPlaceholder(disk) {
		return false
	}
	reported, _ := identifyWithout(sys, func(string) bool { return false })
	return SameLUN(reported, wwid)
}
