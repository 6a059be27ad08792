// Package setup describes what a volume has besides its data: the identities of its images, their targets
// and hooks, its schedules and its settings. Service captures a Description, and plans and applies one,
// also in another cluster. Hooks and schedules run commands and delete copies, so Apply only puts them
// aside, until the administrator has seen them and calls the Approver.
package setup

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/export"
	"lunar/appliance/service/migrations"
	"lunar/appliance/service/snapshot/hook"
	"lunar/datapath/protocol"
	"lunar/iscsi"
)

// formatVersion rises when a reader must not ignore something new, such as a further access rule.
const formatVersion = 1

// MaxEncoded bounds an encoded Description, in bytes.
const MaxEncoded = 64 << 20

// Parts selects what is captured or applied.
type Parts uint

// The parts of a setup.
const (
	Disks     Parts = 1 << iota // each image with its identity, and the sector size
	Targets                     // with LUNs and access rules; needs Disks
	Secrets                     // of CHAP; needs Targets
	Hooks                       // they wait for approval
	Schedules                   // they wait for approval
	Settings                    // of the volume, and of its images but for hooks

	NewIdentities // a capture gives one to each chosen image that has none; needs Disks
	ReuseNumbers  // a LUN gets its number even if another disk has retired it; needs Targets
	Renumber      // without ReuseNumbers, such a LUN gets another number instead of a refusal; needs Targets

	AllButSecrets = Disks | Targets | Hooks | Schedules | Settings
)

// Description is a volume's setup. It names no volume, so it fits one of any name.
type Description struct {
	Version    int `json:"version"`
	SectorSize int `json:"sectorSize,omitempty"` // bytes

	records.VolumeSettings // Plan checks them

	BackupExempt []string `json:"backupExempt,omitempty"` // the paths of the images that need no backup, sorted

	// Limits is as records.Volume.OwnIOLimits has them. Plan checks each, so that none can fail a restore.
	Limits map[string]records.IOLimit `json:"limits,omitempty"`

	Images    []Image                 `json:"images,omitempty"` // sorted by path
	Targets   []Target                `json:"targets,omitempty"`
	Hooks     map[string]records.Hook `json:"hooks,omitempty"`     // by the image's path
	Schedules ScheduleList            `json:"schedules,omitempty"` // without their volume and their runs

	// Forwards has, by path, the volumes that Kubernetes volumes have left. It comes with Targets.
	Forwards map[string][]records.FormerVolume `json:"forwards,omitempty"`

	// Departed has the disks that are on other volumes now, and have copies among this volume's backups. In their
	// targets, a LUN has the disk's NAA as its Path.
	Departed        []DepartedDisk `json:"departed,omitempty"`
	DepartedTargets []Target       `json:"departedTargets,omitempty"`

	// Unlocated has the NAAs of the disks that are deleted, or else on a volume that could not be read.
	Unlocated []string `json:"unlocated,omitempty"`
	// Unread has the names of the volumes that could not be read in the search for those disks.
	Unread []string `json:"unread,omitempty"`
	// PartlyRead has those of Unread that were online, so that a disk could have moved there afterwards.
	PartlyRead []string `json:"partlyRead,omitempty"`
	// Searched says that a disk with copies which is in none of these lists is deleted.
	Searched bool `json:"searched,omitempty"`
}

// ScheduleList is a list of schedules that any release may have written.
type ScheduleList []records.Schedule

// UnmarshalJSON implements json.Unmarshaler. It returns the schedules in their current form.
func (l *ScheduleList) UnmarshalJSON(data []byte) error {
	err := json.Unmarshal(data, (*[]records.Schedule)(l))
	for i := range *l {
		migrations.Schedule(&(*l)[i])
	}
	return err
}

// DepartedDisk is a disk that has moved to another volume.
type DepartedDisk struct {
	NAA    string `json:"naa"`
	Serial string `json:"serial"`
	Now    string `json:"now"` // VOLUME/PATH

	BackedUpTo string `json:"backedUpTo,omitempty"` // a destination of that volume, unless it uses this backup's
	// Unproven says that the image there does not remember a backup on this volume. The disk may have been deleted,
	// and the image may be from a trial restore.
	Unproven bool `json:"unproven,omitempty"`
	// ProofUnread says that this run could not read what the image remembers. Its volume does not count as Unread.
	ProofUnread bool `json:"-"`
}

// Image is one of the volume's images.
type Image struct {
	Path   string `json:"path"`
	ID     uint64 `json:"id,string"`       // of its file, which a rename keeps; 0: unknown
	Thick  bool   `json:"thick,omitempty"` // see images.IsThick
	NAA    string `json:"naa,omitempty"`   // empty until it is mapped or backed up
	Serial string `json:"serial,omitempty"`

	IdentityUnread bool `json:"identityUnread,omitempty"` // it may have one that CaptureFor was not asked for

	EarlierVolumes []string `json:"earlierVolumes,omitempty"` // the IDs of those on which it was backed up before a move
}

func (im *Image) diskID() records.DiskID { return records.DiskID{NAA: im.NAA, Serial: im.Serial} }

// Target is a target with the LUNs that it has on the volume.
type Target struct {
	Name       string   `json:"name"`
	LUNs       []LUN    `json:"luns"`
	Restricted bool     `json:"restricted,omitempty"`
	AllowAll   bool     `json:"allowAll,omitempty"` // see records.Target
	Allow      []string `json:"allow,omitempty"`    // sorted
	CHAP       *CHAP    `json:"chap,omitempty"`
	Nodes      []string `json:"nodes,omitempty"` // see records.Target

	// OtherNumbers has the numbers that are retired, or belong to other disks. A new disk must not get them.
	OtherNumbers []records.UsedNumber `json:"otherNumbers,omitempty"`
	// Reused has the former disks whose numbers other disks may get; see records.Target.
	Reused []records.UsedNumber `json:"reused,omitempty"`
}

// LUN maps a number to an image, or to one in a snapshot.
type LUN struct {
	Number uint16 `json:"number"`
	Path   string `json:"path"`
}

// CHAP has a target's credentials. The secrets are empty unless Secrets was captured.
type CHAP struct {
	User         string `json:"user"`
	Secret       string `json:"secret,omitempty"`
	MutualUser   string `json:"mutualUser,omitempty"`
	MutualSecret string `json:"mutualSecret,omitempty"`
}

// Encode returns the description as JSON that Decode accepts.
func (d *Description) Encode() ([]byte, error) {
	data, err := json.Marshal(d)
	if err == nil {
		_, err = Decode(data)
	}
	return data, err
}

// Decode reads and checks what Encode has written, which may come from anywhere.
func Decode(data []byte) (*Description, error) {
	if len(data) > MaxEncoded {
		return nil, api.Errorf(api.Invalid, "a setup can have at most %d bytes", MaxEncoded)
	}
	d := &Description{}
	err := json.Unmarshal(data, d)
	if d.Version > formatVersion {
		return nil, api.Errorf(api.Invalid, "the setup was written by a later release of Lunar").
			WithHint("upgrade this node")
	}
	if err == nil {
		err = d.check()
	}
	if err != nil {
		return nil, api.Errorf(api.Invalid, "the setup is not valid: %v", err)
	}
	return d, nil
}

func (d *Description) check() error {
	if d.Version < 1 || len(d.Hooks) > records.MaxImageSettings || len(d.Schedules) > records.MaxSchedules {
		return errors.New("it has no version, or too many hooks or schedules")
	}
	if len(d.Limits) > maxLimits {
		return errors.New("it has too many limits")
	}
	if d.AllocationUnit != 0 && !protocol.IsAllocationUnit(d.AllocationUnit) {
		return fmt.Errorf("%d bytes is not a valid allocation unit", d.AllocationUnit)
	}
	for _, im := range d.Images {
		if id := im.diskID(); !fs.ValidPath(im.Path) || id != (records.DiskID{}) && !export.ValidDiskID(id) {
			return fmt.Errorf("image %q has a bad path or identity", im.Path)
		}
	}
	for path, h := range d.Hooks {
		spec := hook.Spec{Before: h.Before, After: h.After, Agent: h.Agent, Limit: h.Limit}
		if err := spec.Validate(); err != nil {
			return fmt.Errorf("the hook of %q: %w", path, err)
		}
	}
	for _, disk := range d.Departed {
		if !export.ValidDiskID(records.DiskID{NAA: disk.NAA, Serial: disk.Serial}) {
			return fmt.Errorf("image %q has a bad identity", disk.Now)
		}
	}
	for _, naa := range d.Unlocated {
		if !export.ValidDiskID(records.DiskID{NAA: naa, Serial: "unknown"}) {
			return fmt.Errorf("%q is a bad identity", naa)
		}
	}
	for _, t := range slices.Concat(d.Targets, d.DepartedTargets) {
		if err := t.check(); err != nil {
			return fmt.Errorf("target %q: %w", t.Name, err)
		}
	}
	return d.checkForwards()
}

func (t *Target) check() error {
	for _, name := range append([]string{t.Name}, t.Allow...) {
		if err := iscsi.ValidName(name); err != nil {
			return err
		}
	}
	switch {
	case t.Name != strings.ToLower(t.Name) || export.IsAttachment(t.Name):
		return errors.New("no target can be created with this name")
	case len(t.Allow) > records.MaxAllow || !slices.IsSorted(t.Allow) || len(t.Allow) > 0 && !t.Restricted:
		return errors.New("its list of initiators is malformed")
	case slices.ContainsFunc(t.LUNs, func(l LUN) bool { return l.Number >= records.MaxLUNs }):
		return errors.New("a LUN's number is too high")
	case len(t.OtherNumbers) > records.MaxLUNs || slices.ContainsFunc(t.OtherNumbers, isBadNumber):
		return errors.New("its list of retired numbers is malformed")
	case len(t.Reused) > records.MaxReused || slices.ContainsFunc(t.Reused, isBadNumber):
		return errors.New("its list of reused numbers is malformed")
	case len(t.Nodes) > iscsi.MaxPeers || !slices.IsSorted(t.Nodes):
		return errors.New("its list of nodes is malformed")
	case t.CHAP == nil:
		return nil
	case t.CHAP.User == "":
		return errors.New("its CHAP has no user")
	}
	for _, c := range [][2]string{{t.CHAP.User, t.CHAP.Secret}, {t.CHAP.MutualUser, t.CHAP.MutualSecret}} {
		if err := export.CheckCredentials(c[0], c[1]); err != nil && c[1] != "" {
			return err
		}
	}
	return nil
}

func isBadNumber(u records.UsedNumber) bool {
	return u.Number >= records.MaxLUNs || u.NAA != "" && !export.ValidDiskID(records.DiskID{NAA: u.NAA, Serial: "unknown"})
}

// definitionOf returns what an administrator has set of a schedule.
func definitionOf(s records.Schedule) records.Schedule {
	var none records.Schedule
	s.Paused, s.AwaitsRestore = s.Paused && !s.AwaitsRestore, false
	s.ID, s.VolumeID, s.Revision, s.Requested, s.ReservedNumber = "", "", 0, false, 0
	s.Owner, s.Cursor, s.Current, s.Last, s.LastOK = none.Owner, none.Cursor, none.Current, none.Last, none.LastOK
	return s
}
