package server

import (
	"cmp"
	"encoding/json"
	"fmt"
	"strings"

	"lunar/appliance/api"
)

// backupOptions refuses what would open a port and return keys, and leaves to administrators what
// moves or redirects the volume.
func backupOptions(c *checkedRequest, r api.BeginBackup) error {
	if err := checkOwnName(r.Snapshot); err != nil {
		return err
	}
	switch {
	case r.Listen != "":
		return needsSocket("a backup that listens on a port")
	case r.Node != "" || r.Redirect:
		return c.checkRole(accessRule{role: admin})
	}
	return nil
}

// diskByWWID makes a token choose among the node's disks by WWID, because it may not name a path.
var diskByWWID = withBody(func(c *checkedRequest, r api.AddVolume) error {
	if r.TakeOver {
		return needsSocket("taking over a disk of another owner")
	}
	if r.Force && (r.Format != "" || len(r.Mirror) > 0) {
		return errErase()
	}
	for i := range r.Mirror {
		if err := resolveMirrorDisk(c, &r.Mirror[i]); err != nil {
			return err
		}
	}
	if r.Device != "" || len(r.Mirror) == 0 {
		disks, err := c.s.o.Web.Disks(c.r.Context())
		if err != nil {
			return err
		}
		if r.Device, err = pathOfWWID(disks, r.Device, "this node"); err != nil {
			return err
		}
	}
	data, err := json.Marshal(r)
	c.setBody(data)
	return err
})

// copyByWWID is diskByWWID for a mirror's new copy.
var copyByWWID = withBody(func(c *checkedRequest, r api.AddMirrorCopy) error {
	if r.Force {
		return errErase()
	}
	if err := resolveMirrorDisk(c, &r.MirrorDisk); err != nil {
		return err
	}
	data, err := json.Marshal(r)
	c.setBody(data)
	return err
})

// resolveMirrorDisk replaces the WWID in d.Device with the disk's path on d.Node.
func resolveMirrorDisk(c *checkedRequest, d *api.MirrorDisk) error {
	disks, err := c.s.o.NodeDisks.NodeDisks(c.r.Context(), d.Node)
	if err == nil {
		d.Device, err = pathOfWWID(disks, d.Device, "node "+d.Node)
	}
	return err
}

// pathOfWWID returns the path of the one unused disk that has the WWID. where names the disks' node.
func pathOfWWID(disks []api.Disk, wwid, where string) (string, error) {
	var unused, matches []string
	var unavailable error
	for _, d := range disks {
		if d.WWID == "" {
			continue
		}
		if d.State != api.DiskFree && d.State != api.DiskHasData {
			if d.WWID == wwid {
				unavailable = unavailableDisk(d)
			}
			continue
		}
		unused = append(unused, fmt.Sprintf("%q (%s, %s)", d.WWID, d.Path, api.RoundSize(d.Size)))
		if d.WWID == wwid {
			matches = append(matches, d.Path)
		}
	}
	if len(matches) == 0 && unavailable != nil {
		return "", unavailable
	}
	if len(matches) != 1 {
		return "", api.Errorf(api.Invalid,
			"a token names a disk by its WWID, and %d unused disks have the WWID %.200q", len(matches), wwid).
			WithHint("unused on %s: %s", where, cmp.Or(strings.Join(unused, ", "), "none"))
	}
	return matches[0], nil
}

// unavailableDisk says why a disk cannot become a volume.
func unavailableDisk(d api.Disk) error {
	switch d.State {
	case api.DiskVolume:
		return api.Errorf(api.Invalid, "the disk with the WWID %q is already volume %s", d.WWID, d.Detail)
	case api.DiskInUse:
		return api.Errorf(api.Invalid, "the disk with the WWID %q (%s) is in use: %s", d.WWID, d.Path, d.Detail)
	default:
		return api.Errorf(api.Invalid, "the disk with the WWID %q (%s) is unusable: %s", d.WWID, d.Path, d.Detail)
	}
}
