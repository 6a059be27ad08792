package diskfile

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"lunar/appliance/api"
)

// vmdkDescriptor is the text file that lists the extents of a VMDK (Virtual Disk Format 5.0, "The Descriptor File").
type vmdkDescriptor struct {
	values  map[string]string // by their keys, in lower case
	extents []vmdkExtent
	closed  bool // the disk database follows the extents, so none is cut off
}

type vmdkExtent struct {
	kind     string // FLAT, VMFS, SPARSE, ZERO, or what cannot be imported
	file     string
	size, at int64 // bytes
}

var (
	descriptorMark = regexp.MustCompile(`(?i)\A\s*# Disk DescriptorFile|(?m:^\s*createType\s*=)`)
	extentLine     = regexp.MustCompile(
		`(?i)^(?:RW|RDONLY|NOACCESS)\s+(\d{1,12})\s+(\w+)(?:\s+"(.*)"(?:\s+(\d{1,12}))?)?(?:\s*#.*)?$`)
	// extentPattern matches the name of an extent's file: that of its descriptor, and a suffix.
	extentPattern = regexp.MustCompile(`^(.+)(-(?i:flat|[fs]\d{3,})\.(?i:vmdk))$`)
)

// isDescriptor tells a descriptor from a small disk that holds one.
func isDescriptor(text string) bool {
	return !strings.Contains(text, "\x00") && descriptorMark.MatchString(text)
}

func parseDescriptor(name, text string) (*vmdkDescriptor, error) {
	d := &vmdkDescriptor{values: map[string]string{}}
	for i, line := range strings.Split(text, "\n") {
		line = strings.TrimSpace(line)
		key, value, isValue := strings.Cut(line, "=")
		key = strings.ToLower(strings.TrimSpace(key))
		d.closed = d.closed || key == "#ddb" || key == "# the disk data base" || strings.HasPrefix(key, "ddb.")
		switch e := extentLine.FindStringSubmatch(line); {
		case line == "" || line[0] == '#':
		case e != nil && len(d.extents) == maxParts:
			return nil, api.Errorf(api.Invalid, "%s has more than %d extents", name, maxParts).
				WithHint("convert the disk to a single file first")
		case e != nil:
			size, _ := strconv.ParseInt(e[1], 10, 64) // at most 12 digits
			at, _ := strconv.ParseInt(e[4], 10, 64)
			d.extents = append(d.extents, vmdkExtent{strings.ToUpper(e[2]), e[3], size * sector, at * sector})
			d.closed = false
		case isValue && !strings.ContainsAny(key, " \t"):
			d.values[key] = strings.Trim(value, "\" \t")
		default:
			return nil, damagedError(name, "VMDK descriptor",
				fmt.Sprintf("line %d is neither a setting nor an extent", i+1))
		}
	}
	switch {
	case d.values["parentfilenamehint"] != "":
		return nil, snapshotVMDKError(name)
	case len(d.extents) > 0 && hasParentID(text):
		return nil, unnamedParentError(name)
	case d.values["encryption.keysafe"] != "":
		return nil, api.Errorf(api.Invalid, "%s is encrypted", name).WithHint("decrypt the VM on the source system")
	case len(d.extents) == 0:
		return nil, damagedError(name, "VMDK descriptor", "it ends before its extents")
	}
	return d, nil
}

// mayEndEarly reports whether the descriptor may have had further extents.
func (d *vmdkDescriptor) mayEndEarly() bool {
	kind := strings.ToLower(d.values["createtype"])
	single := strings.HasPrefix(kind, "monolithic") || strings.HasPrefix(kind, "vmfs")
	return !d.closed && (len(d.extents) > 1 || !single)
}

// openDescriptor returns the raw disk that the extents beside the descriptor c make.
func openDescriptor(c *fileContent, text string, exact bool, open siblingOpener) (*sourceDisk, error) {
	d, err := parseDescriptor(c.name, text)
	if err != nil {
		return nil, err
	}
	disk := &fileContent{name: c.name, base: c.base, reserve: c.reserve}
	for _, e := range d.extents {
		if e.kind == "ZERO" {
			disk.size += e.size
			continue
		}
		file, err := e.open(c, exact, open)
		if err == nil && !d.closed && e.kind != "SPARSE" && e.at+e.size < file.size { // its offset may lack digits
			err = damagedError(c.name, "VMDK descriptor", "it is truncated")
		}
		if err == nil {
			err = e.appendTo(disk, file)
		}
		if err != nil {
			return nil, err
		}
	}
	if d.mayEndEarly() {
		return nil, damagedError(c.name, "VMDK descriptor",
			"it ends before its disk database, so extents may be missing")
	}
	s := &sourceDisk{content: disk, format: VMDK, decoded: true}
	s.sectorSize, _ = strconv.Atoi(d.values["ddb.logicalsectorsize"]) // few have it
	return s, nil
}

// open returns the extent's file, which must have the descriptor's name with a suffix. If the descriptor's
// encoding is not known exactly, only the suffix counts.
func (e vmdkExtent) open(descriptor *fileContent, exact bool, open siblingOpener) (*fileContent, error) {
	if e.kind != "FLAT" && e.kind != "VMFS" && e.kind != "SPARSE" {
		return nil, api.Errorf(api.Refused, "%s has an extent of the type %s: a snapshot, or a mapped device",
			descriptor.name, e.kind).
			WithHint("clone it on the source system: vmkfstools -i DISK.vmdk NEW.vmdk -d thin")
	}
	own, parts := stem(descriptor.base), extentPattern.FindStringSubmatch(strings.TrimPrefix(e.file, "./"))
	garbled := !exact && strings.ContainsFunc(e.file, func(r rune) bool { return r > 0x7f })
	if len(parts) == 0 || parts[1] != own && !garbled {
		hint := "if you trust both files, merge them first: qemu-img convert -O qcow2 FILE NEW.qcow2"
		if len(parts) > 0 && isPlainName(parts[1]) {
			hint = fmt.Sprintf("if that file is its disk, rename the descriptor to match: %s.vmdk", parts[1])
		}
		return nil, api.Errorf(api.Refused,
			"%s refers to %q instead of a file with a matching name, such as %s-flat.vmdk",
			descriptor.name, e.file, own).
			WithHint("%s", hint)
	}
	file, err := open(own + parts[2])
	if err == nil && file == nil {
		err = api.Errorf(api.NotFound, "%s describes a disk whose data is in %s, which is not in the same folder",
			descriptor.name, own+parts[2]).
			WithHint("copy that file too; the datastore browser shows the two as one")
	}
	return file, err
}

func (e vmdkExtent) appendTo(disk, file *fileContent) error {
	if e.kind == "SPARSE" {
		return appendSparseExtent(disk, file, e.size)
	}
	if file.size < e.at+e.size {
		return shortExtentError(file, e)
	}
	disk.place(disk.size, file, e.at, e.size)
	return disk.checkSpans()
}

func shortExtentError(file *fileContent, e vmdkExtent) error {
	return damagedError(file.name, "extent",
		fmt.Sprintf("it is truncated at %d of the %d bytes that its descriptor lists", file.size, e.at+e.size))
}

// checkFlatExtent compares a -flat.vmdk that is imported by its own name with its descriptor, if one can be read.
func checkFlatExtent(c *fileContent, open siblingOpener) error {
	parts := extentPattern.FindStringSubmatch(c.base)
	if parts == nil {
		return nil
	}
	var extents []vmdkExtent
	if file, _ := open(parts[1] + ".vmdk"); file != nil {
		text, _, _ := file.readText()
		if d, err := parseDescriptor(file.name, text); err == nil {
			extents = d.extents
		}
	}
	for _, e := range extents {
		if e.file == c.base && e.kind != "SPARSE" && c.size < e.at+e.size {
			return shortExtentError(c, e)
		}
	}
	return nil
}
