package diskfile

import (
	"cmp"
	"context"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"lunar/appliance/api"
)

// ovfDisk is a disk that an OVF lists (DMTF DSP0243, "DiskSection").
type ovfDisk struct {
	id       string
	href     string // the name of its file; "" for a blank disk
	fileSize int64  // bytes; 0 if the OVF does not say
	capacity string // as the OVF words it
	delta    bool   // it holds only the changes to another disk
}

func isOVF(text string) bool {
	return strings.HasPrefix(strings.TrimSpace(text), "<") && strings.Contains(text, "Envelope")
}

// ovfProse matches the XML declaration, and the text of the elements in which an OVF has its author's notes.
var ovfProse = regexp.MustCompile(`<\?xml [^<>]*>|` +
	`(<(?:\w+:)?(?:Annotation|Description|Info|License|Name|ElementName|Caption|Product|Vendor|Label)` +
	`(?:\s[^<>/]*)?>)[^<]*(</)`)

// parseOVF returns the disks in their order. Notes with an unescaped & or a control character are not valid XML,
// but say nothing about the disks, so a second attempt omits the notes.
func parseOVF(name, text string) ([]ovfDisk, error) {
	disks, err := parseEnvelope(name, text)
	if err == nil {
		return disks, nil
	}
	if disks, again := parseEnvelope(name, ovfProse.ReplaceAllString(text, "$1$2")); again == nil {
		return disks, nil
	}
	return nil, err
}

// parseEnvelope goes by local names, since exporters differ in their namespaces.
func parseEnvelope(name, text string) ([]ovfDisk, error) {
	d := xml.NewDecoder(strings.NewReader(strings.TrimSpace(text)))
	d.CharsetReader = func(_ string, in io.Reader) (io.Reader, error) { return in, nil } // it is decoded already
	files, listed := map[string]map[string]string{}, []map[string]string{}
	for {
		token, err := d.Token()
		if errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return nil, api.Errorf(api.Failed, "%s is a damaged OVF: %v", name, err).WithHint(bypassOVFHint)
		}
		if element, ok := token.(xml.StartElement); ok {
			switch a := attributes(element); {
			case element.Name.Local == "File" && a["href"] != "":
				files[a["id"]] = a
			case element.Name.Local == "Disk" && a["diskId"] != "":
				listed = append(listed, a)
			}
		}
	}
	if len(listed) > maxParts {
		return nil, api.Errorf(api.Invalid, "%s lists more than %d disks", name, maxParts)
	}
	disks := make([]ovfDisk, len(listed))
	for i, a := range listed {
		disks[i] = ovfDisk{id: a["diskId"], delta: a["parentRef"] != "",
			capacity: a["capacity"] + " " + cmp.Or(a["capacityAllocationUnits"], "byte")}
		if a["fileRef"] == "" {
			continue
		}
		file := files[a["fileRef"]]
		if file == nil {
			return nil, damagedError(name, "OVF", fmt.Sprintf("it lists no file for the disk %q", a["diskId"]))
		}
		disks[i].href = strings.TrimPrefix(file["href"], "./")
		disks[i].fileSize, _ = strconv.ParseInt(file["size"], 10, 64) // it is optional
		if !isPlainPath(disks[i].href) {
			return nil, api.Errorf(api.Refused, "%s refers to a file in another location: %q", name, file["href"]).
				WithHint(importAloneHint)
		}
	}
	return disks, nil
}

func attributes(element xml.StartElement) map[string]string {
	all := make(map[string]string, len(element.Attr))
	for _, a := range element.Attr {
		all[a.Name.Local] = strings.TrimSpace(a.Value)
	}
	return all
}

// ovfPackage is an OVF with the files beside it.
type ovfPackage struct {
	job      *importJob
	ovf      *fileContent
	open     siblingOpener
	closed   bool // open reaches only files that came with the OVF
	manifest ovfManifest

	otherManifest string // the manifest's name, unless that is the OVF's
}

// disks returns the disks that the job asks for.
func (p *ovfPackage) disks(ctx context.Context, text string) ([]*sourceDisk, error) {
	listed, err := parseOVF(p.ovf.name, text)
	if err == nil {
		err = p.job.checkChoice(p.ovf.name, len(listed))
	}
	var warnings []string
	if err == nil {
		warnings, err = p.findManifest(listed)
	}
	if err == nil {
		_, err = p.manifest.verify(ctx, p.ovf)
	}
	if err != nil {
		return nil, err
	}
	var disks []*sourceDisk
	for i, d := range listed {
		switch {
		case p.job.Disk != 0 && p.job.Disk != i+1:
		case d.delta:
			return nil, api.Errorf(api.Refused, "%s: disk %d holds only the changes to another disk", p.ovf.name, i+1).
				WithHint("deploy it on the source system, and export that VM")
		case d.href == "":
			warnings = append(warnings, fmt.Sprintf("%s: disk %d is blank and gets no image; its capacity is %q",
				p.ovf.name, i+1, d.capacity))
		default:
			disk, err := p.disk(ctx, d)
			if err != nil {
				return nil, err
			}
			disk.number = i + 1
			disks = append(disks, disk)
		}
	}
	if len(disks) == 0 {
		return nil, api.Errorf(api.Invalid, "%s has no disk with data to import", p.ovf.name)
	}
	disks[0].warnings = append(disks[0].warnings, warnings...)
	return disks, nil
}

// exportedName matches the names that hypervisors give to exported disks. A downloaded OVF has the same owner as the
// other VMs' disks in its folder, so for any other name the OVF must state the file's size.
var exportedName = regexp.MustCompile(`(?i)^([0-9a-f-]{8,}|system|disk[-_]?\d+)(\.\w+)*$`)

const bypassOVFHint = "copy it again; if the copy is complete, import the disk's own file, after `tar xf` for an OVA"

func (p *ovfPackage) disk(ctx context.Context, d ovfDisk) (*sourceDisk, error) {
	sameOwner := p.watchOwners()
	c, chunks, err := p.openFile(d.href)
	if err != nil {
		return nil, err
	}
	belongs := p.mayRead(c.base, chunks)
	unrelated := api.Errorf(api.Refused, "%s refers to %s, which has neither a matching name nor a checksum in a "+
		"manifest, and is not an exported disk of the same owner", p.ovf.name, c.base).
		WithHint(importAloneHint)
	if !belongs && (!sameOwner() || !exportedName.MatchString(c.base) && c.size != d.fileSize) {
		return nil, unrelated
	}
	verified, err := p.verify(ctx, c, chunks)
	if err != nil {
		return nil, err
	}
	short := c.size < d.fileSize && (!verified || chunks != nil) // a checksum proves more, unless a chunk is missing
	cutOff := api.Errorf(api.Failed, "%s has %d of the %d bytes that %s lists", c.name, c.size, d.fileSize, p.ovf.base).
		WithHint(bypassOVFHint)
	if short && chunks != nil {
		return nil, cutOff
	}
	disk, err := p.openDisk(ctx, c, verified)
	if err != nil {
		return nil, err
	}
	disk.capacity = parseCapacity(d.capacity)
	switch {
	case !belongs && (!sameOwner() || !disk.isRecognized()):
		return nil, unrelated
	case short && disk.format == Raw && disk.content.size != disk.capacity: // other formats have passed their checks
		return nil, cutOff
	case short:
		disk.warn("has %d of the %d bytes that %s lists, but its structure is complete; XenCenter, for example, "+
			"lists the space that the disk took in its repository", c.size, d.fileSize, p.ovf.base)
	}
	return disk, nil
}

// watchOwners returns a function that reports whether all files opened since this call have the OVF's owner.
func (p *ovfPackage) watchOwners() func() bool {
	l := p.job.local
	if l == nil {
		return func() bool { return true }
	}
	first := len(l.opened)
	return func() bool {
		return !slices.ContainsFunc(l.opened[first:], func(f openedFile) bool { return f.owner() != l.owner })
	}
}

// isRecognized reports whether the content shows the file to be a disk, whatever its name and --format say.
func (s *sourceDisk) isRecognized() bool {
	head, _ := s.content.read(0, headSize) // a file that cannot be read is not recognized
	return s.format != Raw || fileHead(head).looksRaw()
}

// openDisk unpacks and inspects a disk's file. verified says that the manifest has its checksum.
func (p *ovfPackage) openDisk(ctx context.Context, c *fileContent, verified bool) (*sourceDisk, error) {
	c, err := p.job.unpack(ctx, c)
	if err != nil {
		return nil, err
	}
	var unlisted []string
	disk, err := p.job.openDisk(c, p.verifyingOpener(ctx, func(name string) { unlisted = append(unlisted, name) }))
	switch {
	case err != nil || p.manifest == nil:
	case !verified:
		disk.warn("has no checksum in the manifest")
	case disk.decoded && len(unlisted) > 0:
		disk.warn("has data in %s, which has no checksum in the manifest", unlisted[0])
	}
	return disk, err
}

// verifyingOpener returns an opener that compares each file once with the manifest. It is for the extents of
// a descriptor, which hold the data. It calls unlisted for each file that has no checksum.
func (p *ovfPackage) verifyingOpener(ctx context.Context, unlisted func(name string)) siblingOpener {
	passed := map[string]bool{}
	return func(name string) (*fileContent, error) {
		c, err := p.open(name)
		if c != nil && !passed[name] {
			var listed bool
			if listed, err = p.manifest.verify(ctx, c); !listed {
				unlisted(name)
			}
			passed[name] = err == nil
		}
		return c, err
	}
}

// openFile returns the file that href names, and its chunks if it has any. An href is a URL, but not every
// exporter escapes it.
func (p *ovfPackage) openFile(href string) (*fileContent, []*fileContent, error) {
	names := []string{href}
	if plain, err := url.PathUnescape(href); err == nil && plain != href && isPlainPath(plain) {
		names = append(names, plain)
	}
	for _, name := range names {
		if c, err := p.open(name); c != nil || err != nil {
			return c, nil, err
		}
		if first, err := p.open(chunkName(name, 0)); err != nil {
			return nil, nil, err
		} else if first != nil {
			return joinChunks(first, p.open)
		}
	}
	return nil, nil, api.Errorf(api.NotFound, "%s refers to the file %s, which is missing", p.ovf.name, href).
		WithHint("copy all files of the export again; nothing was imported")
}

// mayRead reports whether a file belongs to the OVF. Who lists its checksum knows its content already. A manifest
// of another name may be another export's, so it counts only if it lists the OVF too.
func (p *ovfPackage) mayRead(name string, chunks []*fileContent) bool {
	rest, named := strings.CutPrefix(name, stem(p.ovf.base))
	if !named {
		rest, named = strings.CutPrefix(name, strings.ReplaceAll(stem(p.ovf.base), " ", "_"))
	}
	unlisted := func(c *fileContent) bool { return p.manifest[c.base] == nil }
	listed := p.manifest[name] != nil || chunks != nil && !slices.ContainsFunc(chunks, unlisted)
	return p.closed || named && strings.IndexAny(rest, "-_.") == 0 ||
		listed && (p.otherManifest == "" || p.manifest[p.ovf.base] != nil)
}

// verify checks the checksums of a file and its chunks, and reports whether they cover all that is there.
func (p *ovfPackage) verify(ctx context.Context, c *fileContent, chunks []*fileContent) (bool, error) {
	if p.manifest == nil {
		return false, nil
	}
	if err := p.job.beginLongStep(ctx, "comparing %s with its checksum", c.name); err != nil {
		return false, err
	}
	if next := chunkName(c.base, len(chunks)); chunks != nil && p.manifest[next] != nil {
		return false, missingChunkError(next)
	}
	all := chunks != nil
	for _, chunk := range chunks {
		listed, err := p.manifest.verify(ctx, chunk)
		if err != nil {
			return false, err
		}
		all = all && listed
	}
	listed, err := p.manifest.verify(ctx, c)
	return all || listed, err
}
