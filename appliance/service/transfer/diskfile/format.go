package diskfile

import (
	"path/filepath"
	"strings"

	"lunar/appliance/api"
)

// Format is a format of image files.
type Format string

// The formats.
const (
	Raw   Format = "raw"
	QCOW2 Format = "qcow2"
	VDI   Format = "vdi"
	VHD   Format = "vhd"
	VHDX  Format = "vhdx"
	VMDK  Format = "vmdk"
)

// Formats lists the formats for usage texts.
const Formats = "raw, qcow2, vdi, vhd, vhdx or vmdk"

// formats holds qemu-img's driver and creation options for each format. Without force_size it would
// round a VHD's size to a disk geometry.
var formats = map[Format]struct{ driver, options string }{
	Raw:   {"raw", ""},
	QCOW2: {"qcow2", ""},
	VDI:   {"vdi", ""},
	VHD:   {"vpc", "subformat=dynamic,force_size=on"},
	VHDX:  {"vhdx", "subformat=dynamic"},
	VMDK:  {"vmdk", "subformat=monolithicSparse"},
}

// aliases maps further file extensions to formats.
var aliases = map[string]Format{"vpc": VHD, "img": Raw, "bin": Raw, "dd": Raw, "iso": Raw, "qcow": QCOW2}

// ParseFormat parses the value of --format.
func ParseFormat(name string) (Format, error) {
	f := Format(strings.ToLower(name))
	if f == "vpc" {
		f = VHD
	}
	if _, ok := formats[f]; !ok {
		return "", api.Errorf(api.Invalid, "%q is not a supported image format", name).WithHint("use %s", Formats)
	}
	return f, nil
}

// ByName returns the format that a file's extension implies, or "".
func ByName(path string) Format {
	ending := strings.ToLower(strings.TrimPrefix(filepath.Ext(path), "."))
	if f, ok := aliases[ending]; ok {
		return f
	}
	if _, ok := formats[Format(ending)]; ok {
		return Format(ending)
	}
	return ""
}

// hasEnding reports whether a name has an ending such as ".ovf", in any case.
func hasEnding(name, ending string) bool { return strings.EqualFold(filepath.Ext(name), ending) }

// stem returns a name without its ending.
func stem(name string) string { return strings.TrimSuffix(name, filepath.Ext(name)) }
