package export

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"regexp"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/volumes"
	"lunar/datapath/coordinator"
	"lunar/datapath/protocol"
)

// diskIDStore keeps each image's identity in its coordinator.DiskAttribute, so that it outlives the
// LUN, the image's name and the cluster. While an image is mapped, the LUN's record takes
// precedence.
//
// The value is "FILE DEVICE NAA SERIAL". FILE distinguishes the image from a copy of its file.
// DEVICE, a checksum of the volume's WWID, distinguishes it from the same file on a copy of the
// volume.
type diskIDStore struct{ svc *Service }

// diskIDLimit bounds the wait for a coordinator to store the identities of one command.
const diskIDLimit = 10 * time.Second

var (
	naaForm    = regexp.MustCompile(`^([235][0-9a-f]{15}|6[0-9a-f]{31})$`) // SPC-4 §7.8.6.6
	serialForm = regexp.MustCompile(`^[[:graph:]]([[:print:]]{0,34}[[:graph:]])?$`)
	naaPrefix  = regexp.MustCompile(`^(naa\.|wwn-0x|0x|scsi-)`)
)

// wantedDiskID parses the identity in a request. It accepts an NAA in the forms that ESXi, udev and
// multipath show.
func wantedDiskID(r api.Map) (records.DiskID, error) {
	id := records.DiskID{Serial: r.Serial}
	if r.Serial != "" && !serialForm.MatchString(r.Serial) {
		return id, api.Errorf(api.Invalid, "%q is not a valid serial number", r.Serial).
			WithHint("use 1 to 36 printable ASCII characters, without a space at either end")
	}
	switch r.NAA {
	case "":
		return id, nil
	case api.NewNAA:
		return id.Or(records.NewDiskID()), nil
	}
	id.NAA = naaPrefix.ReplaceAllString(strings.ToLower(strings.TrimSpace(r.NAA)), "")
	id.NAA = strings.NewReplacer(":", "", "-", "").Replace(id.NAA)
	if len(id.NAA)%2 == 1 {
		id.NAA = strings.TrimPrefix(id.NAA, "3") // the designator's type, in a WWID
	}
	if !naaForm.MatchString(id.NAA) {
		return id, api.Errorf(api.Invalid, "%q is not a valid NAA identifier", r.NAA).
			WithHint("use 32 hex digits that begin with 6, or 16 that begin with 2, 3 or 5")
	}
	return id, nil
}

// parseDiskID reads the attribute of the image with that ID. The identity is zero if the value is
// another file's, or damaged.
func parseDiskID(value string, file protocol.ImageID) (id records.DiskID, device string) {
	rest, ok := strings.CutPrefix(value, coordinator.DiskPrefix(file))
	f := strings.SplitN(rest, " ", 3)
	if !ok || len(f) != 3 || !naaForm.MatchString(f[1]) || !serialForm.MatchString(f[2]) {
		return id, ""
	}
	return records.DiskID{NAA: f[1], Serial: f[2]}, f[0]
}

func (d diskIDStore) wwidChecksum(v *volumes.Volume) string {
	return fmt.Sprintf("%08x", crc32.ChecksumIEEE([]byte(v.Record().WWID)))
}

func readDiskID(ctx context.Context, att *volumes.Attachment, path string) (string, protocol.ImageID, error) {
	f, err := att.IO.File(ctx, path)
	if err != nil {
		return "", 0, err
	}
	value, err := att.IO.Attribute(ctx, path, coordinator.DiskAttribute)
	if errors.Is(err, unix.ENODATA) {
		err = nil
	}
	return string(value), f.ID, err
}

// load returns the identity stored with an image, or zero if it has none.
func (d diskIDStore) load(ctx context.Context, volume, path string) (id records.DiskID, err error) {
	err = d.svc.deps.Volumes.With(volume, func(v *volumes.Volume, att *volumes.Attachment) error {
		if _, _, ok := protocol.CutSnapshotPath(path); ok {
			id, err = d.ofSnapshot(ctx, v, att, path)
			return err
		}
		value, file, err := readDiskID(ctx, att, path)
		stored, device := parseDiskID(value, file)
		isOriginal := func(other *volumes.Volume) bool { return d.wwidChecksum(other) == device }
		if isOriginal(v) || !slices.ContainsFunc(d.svc.deps.Volumes.All(), isOriginal) {
			id = stored
		}
		return err
	})
	return id, err
}

// storeFirst gives an image a new identity if it has never had one, and returns that identity or zero. It runs before
// any node opens the image, since a change of a fragmented image then has to wait for its extent map. A failure is left
// to storeAll.
func (d diskIDStore) storeFirst(ctx context.Context, volume, path string) (id records.DiskID) {
	ctx, cancel := context.WithTimeout(ctx, diskIDLimit)
	defer cancel()
	_ = d.svc.deps.Volumes.With(volume, func(_ *volumes.Volume, att *volumes.Attachment) error {
		value, file, err := readDiskID(ctx, att, path)
		if stored, _ := parseDiskID(value, file); err == nil && stored == (records.DiskID{}) {
			id = records.NewDiskID()
		}
		return err
	})
	if id == (records.DiskID{}) || d.store(ctx, volume, records.LUN{Path: path, NAA: id.NAA, Serial: id.Serial}) != nil {
		return records.DiskID{}
	}
	return id
}

// ofSnapshot derives the identity of a snapshot's image, whose file is never written.
func (d diskIDStore) ofSnapshot(ctx context.Context, v *volumes.Volume, att *volumes.Attachment, path string) (records.DiskID, error) {
	all, err := att.IO.SnapshotEntries(ctx)
	for _, s := range all {
		if protocol.SnapshotPath(s.Name, s.Path) == path {
			return records.DeriveDiskID(fmt.Sprintf("%s %d %d", d.wwidChecksum(v), s.ID, s.Taken)), nil
		}
	}
	return records.DiskID{}, err
}

// storeAll stores the identities of LUNs with their images. It runs after a map, and again before
// an unmap, because an older release may have made the LUN. A failure is only recorded as an event:
// a LUN must be removable while its volume is unavailable.
func (d diskIDStore) storeAll(ctx context.Context, luns ...records.LUN) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), diskIDLimit)
	defer cancel()
	for _, l := range luns {
		v := d.svc.deps.Volumes.ByID(l.VolumeID)
		if _, _, snapshot := protocol.CutSnapshotPath(l.Path); snapshot || v == nil {
			continue
		}
		if err := d.store(ctx, v.Name(), l); err != nil {
			d.svc.deps.Events.Record(ctx, records.Event{Kind: "image.identity", Volume: v.Name(), Text: fmt.Sprintf(
				"image %s/%s may not have stored its identity (%v); to keep it, map it with --naa %s --serial %q",
				v.Name(), l.Path, err, l.NAA, l.Serial)})
		}
	}
}

func (d diskIDStore) store(ctx context.Context, volume string, l records.LUN) error {
	return d.svc.deps.Volumes.With(volume, func(v *volumes.Volume, att *volumes.Attachment) error {
		old, file, err := readDiskID(ctx, att, l.Path)
		value := coordinator.DiskPrefix(file) + d.wwidChecksum(v) + " " + l.NAA + " " + l.Serial
		if err != nil || old == value {
			return err
		}
		return att.IO.ChangeAttribute(ctx, l.Path, file, protocol.AttributeChange{Name: coordinator.DiskAttribute, Value: []byte(value)})
	})
}
