package diskfile

import (
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"lunar/appliance/api"
)

// maxOtherManifests bounds the manifests with other names than the OVF's that are read.
const maxOtherManifests = 64

// findManifest sets the package's manifest, and returns warnings about the manifests that it does not use.
//
// The standard gives the manifest the OVF's name. But users rename files, and some exporters choose another name.
// So without such a manifest, the first other one counts that lists a file of the package.
func (p *ovfPackage) findManifest(disks []ovfDisk) (warnings []string, err error) {
	own := stem(p.ovf.base) + ".mf"
	if p.manifest, err = readManifest(own, p.open); err != nil {
		return nil, err
	}
	if p.manifest != nil && !p.closed {
		return nil, nil // the others in the folder belong to other exports
	}
	names, err := p.job.neighbors()
	if err != nil {
		return []string{fmt.Sprintf("%s may have a manifest that was not used, since its folder cannot be listed: %v",
			p.ovf.name, withoutPath(err))}, nil
	}
	names = slices.DeleteFunc(slices.Clone(names), func(name string) bool {
		return name == own || !hasEnding(name, ".mf") || strings.HasPrefix(name, "._")
	})
	for i, name := range names {
		if i == maxOtherManifests {
			return append(warnings, fmt.Sprintf("%s: %d more manifests were not read", p.ovf.name, len(names)-i)), nil
		}
		if reason := p.tryManifest(name, disks); reason != "" {
			warnings = append(warnings, fmt.Sprintf("%s: the manifest %s was not used: %s", p.ovf.name, name, reason))
		}
	}
	return warnings, nil
}

// tryManifest adopts a manifest with another name than the OVF's. It returns why it does not, unless the
// manifest belongs to another export in the same folder.
func (p *ovfPackage) tryManifest(name string, disks []ovfDisk) (reason string) {
	m, err := readManifest(name, p.open)
	switch fits := m[p.ovf.base] != nil || slices.ContainsFunc(disks, m.listsDisk); {
	case err != nil:
		return err.Error()
	case fits && p.manifest == nil:
		p.manifest, p.otherManifest = m, name
	case fits:
		return "another manifest lists the same files"
	case p.closed:
		return "it lists none of the package's files"
	}
	return ""
}

// listsDisk reports whether m has a checksum of a disk's file, or of the file's first chunk.
func (m ovfManifest) listsDisk(d ovfDisk) bool {
	plain, _ := url.PathUnescape(d.href)
	return slices.ContainsFunc([]string{d.href, plain}, func(name string) bool {
		return name != "" && (m[name] != nil || m[chunkName(name, 0)] != nil)
	})
}

// nameManifest adds to the error about a wrong checksum which manifest was used, if its name does not tell.
func (p *ovfPackage) nameManifest(err error) error {
	e, ok := errors.AsType[*api.Error](err)
	if !ok || p.otherManifest == "" || e.Reason != api.WrongChecksum {
		return err
	}
	return e.Reworded("%s, %s", e.Message, p.otherManifest)
}
