package records

import (
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"time"

	"lunar/appliance/config"
	"lunar/appliance/internal/volumesetting"
)

// Volume is a back-end LUN with its file system.
type Volume struct {
	ID         string `json:"id"`               // 16 hex digits; stays with its file system
	Name       string `json:"name"`             // unique, can change
	WWID       string `json:"wwid"`             // the LUN's identity, unique
	UUID       string `json:"uuid,omitempty"`   // of its file system; older releases drop it
	Device     string `json:"device,omitempty"` // where the LUN was last seen; a hint only
	FileSystem string `json:"fileSystem"`       // xfs or ext4
	Epoch      uint64 `json:"epoch"`            // number of the present coordinator's term
	// Several nodes may use it although its LUN does not support reservations.
	AllowUnfenced bool     `json:"allowUnfenced,omitempty"`
	Ejecting      bool     `json:"ejecting,omitempty"` // no node may attach it, or win a term
	Redirected    []string `json:"redirected,omitempty"`
	// Nodes on which the user has taken it offline.
	Offline []string  `json:"offLine,omitempty"`
	Created time.Time `json:"created"` // when it was last added, or its disk replaced
	// If set, the volume must not be mounted until the repair is complete.
	PendingRepair *PendingRepair `json:"mending,omitempty"`
	// Its files may have changed while no coordinator had them, so the next leaves unfinished snapshots unverified.
	ChangedUnmounted bool `json:"changedUnmounted,omitempty"`

	VolumeSettings

	// The last check found damage, and did not repair it. That stops background defragmentation.
	DamageFound bool `json:"damageFound,omitempty"`

	// It may have copy-before-write snapshots. This is stored before the first such snapshot is taken. It needs the
	// feature copy-before-write, as does the next field.
	HasChains bool `json:"hasChains,omitempty"`
	// A repair has changed its file system since the last mount, which damages copy-before-write snapshots.
	Repaired bool `json:"repaired,omitempty"`
	// The ID with which a standalone node has last marked its disk. The loss of the secret key changes the node's ID.
	MarkedAs string `json:"markedAs,omitempty"`
	// A standalone node's database was restored, and has not mounted it since. Another machine may have it mounted.
	Restored bool `json:"restored,omitempty"`

	// The settings of its images, by path. Use the methods with ImageSettings in their names.
	Images map[string]ImageSettings `json:"hooks,omitempty"` // the key is released
	// The limit of each image in a folder, by the folder's path. Use the methods with IOLimit in their names.
	FolderLimits map[string]IOLimit `json:"folderLimits,omitempty"`

	// The files that moves have named and not yet swapped, and those that they have swapped and not yet
	// deleted. Neither is an image. They need the feature image-move.
	Arriving []uint64 `json:"arriving,omitempty"`
	Departed []uint64 `json:"departed,omitempty"`

	UnfinishedBackups []UnfinishedBackup `json:"unended,omitempty"`
	// Where the backups go whose base snapshots it has, by the prefix of their names. It is only shown.
	Destinations map[string]string `json:"destinations,omitempty"`
}

// Settings returns a view through which the volume's settings are read and changed.
func (v *Volume) Settings() volumesetting.Record {
	return volumesetting.Record{
		Stored: &v.VolumeSettings, AllowUnfenced: &v.AllowUnfenced, HasChains: &v.HasChains,
		Name: v.Name, FileSystem: v.FileSystem, NewSnapshotFormat: v.NewSnapshotFormat(),
	}
}

// UnfinishedBackup marks the named snapshot of a backup that has not completed. The snapshot is
// kept only on success: otherwise the coordinator removes it when the backup's hold has gone.
type UnfinishedBackup struct {
	ID       string `json:"id"`
	Snapshot string `json:"snapshot"` // its name, which may be reused later
	Set      uint64 `json:"set"`      // distinguishes snapshots of the same name
	Taken    int64  `json:"taken"`    // creation time in nanoseconds since 1970
}

// PendingRepair marks a repair that has begun to write. The next coordinator completes it first.
type PendingRepair struct {
	Node  string    `json:"node"`
	Epoch uint64    `json:"epoch"`
	Since time.Time `json:"since"`
	Force bool      `json:"force,omitempty"` // the file system's log is discarded
}

// RedirectedOn reports whether the user asked for redirected I/O on a node.
func (v *Volume) RedirectedOn(node string) bool {
	return v.RedirectedOnAll() || slices.Contains(v.Redirected, node)
}

// allNodes in Volume.Redirected stands for every node, also for those that join later.
const allNodes = "*"

// RedirectedOnAll reports whether the user asked for redirected I/O on the whole volume.
func (v *Volume) RedirectedOnAll() bool { return slices.Contains(v.Redirected, allNodes) }

// SetRedirectedOnAll turns redirected I/O on or off for every node.
func (v *Volume) SetRedirectedOnAll(on bool) {
	v.Redirected = nil
	v.SetRedirected(allNodes, on)
}

// SetRedirected records or withdraws the user's request for redirected I/O on a node.
func (v *Volume) SetRedirected(node string, on bool) {
	v.Redirected = slices.DeleteFunc(v.Redirected, func(n string) bool { return n == node })
	if on {
		v.Redirected = append(v.Redirected, node)
		slices.Sort(v.Redirected)
	}
}

// Target is an iSCSI target with its LUN map and its access rules.
type Target struct {
	Name    string    `json:"name"`           // IQN, EUI or NAA name
	LUNs    []LUN     `json:"luns,omitempty"` // ordered by Number
	Created time.Time `json:"created"`

	Restricted bool     `json:"restricted,omitempty"` // only the initiators of Allow may log in
	AllowAll   bool     `json:"allowAll,omitempty"`   // an administrator has chosen that it is not Restricted
	Allow      []string `json:"allow,omitempty"`      // initiator names, sorted
	CHAP       *CHAP    `json:"chap,omitempty"`       // nil: no authentication

	Hosts map[string]Host `json:"hosts,omitempty"` // by the names in Allow; older releases drop it

	// The nodes on which hosts are offered it, sorted; empty: all. A name that is no member stands for another node.
	// It needs the feature target-nodes.
	Nodes []string `json:"nodes,omitempty"`

	// The HostEntry that sets the access rules. Backups and replicas omit it. It needs the feature host-groups.
	ManagedBy string `json:"managedBy,omitempty"`

	// The last disk of each number, also of the mapped numbers, so that it survives an unmap by a node of 0.8. Read it
	// with UsedNumbers.
	History []UsedNumber `json:"history,omitempty"`
	// The numbers in History, sorted. Until 0.10: a node of 0.8 chooses none of them for a new LUN.
	Released []uint16 `json:"released,omitempty"`
	// The former disks whose numbers have gone to other disks on request, oldest first. Replicas carry the list, so
	// that the request also counts at the other site.
	Reused []UsedNumber `json:"reused,omitempty"`
}

// LUN maps a number to an image. NAA and Serial are the image's and never change here, so
// that an initiator sees one and the same disk after every restart and on every node.
type LUN struct {
	Number   uint16 `json:"number"`
	VolumeID string `json:"volumeId"`
	Path     string `json:"path"` // inside the volume
	// SPC-4 §7.8.6.6: 32 hex digits (NAA 6h), or 16 (NAA 3h) if an older release made it.
	NAA    string `json:"naa"`
	Serial string `json:"serial"` // 16 hex digits, or what the user gave
}

// CHAP holds the credentials of RFC 7143 §12.1. Secrets are sealed by members.Keyring.
type CHAP struct {
	User         string `json:"user"`
	Sealed       []byte `json:"sealed"`
	MutualUser   string `json:"mutualUser,omitempty"`
	MutualSealed []byte `json:"mutualSealed,omitempty"`

	EndSessionsFor string `json:"endSessionsFor,omitempty"` // see SetEndSessions
}

// SetEndSessions records whether the sessions that have logged in with other credentials must end. The choice applies
// only to the current secret: a node of 0.8 keeps the field when it changes the secret, and asks for no consent.
func (c *CHAP) SetEndSessions(end bool) {
	c.EndSessionsFor = ""
	if end {
		c.EndSessionsFor = c.sealedDigest()
	}
}

// EndsSessions reports whether the sessions that have logged in with other credentials must end.
func (c *CHAP) EndsSessions() bool { return c.EndSessionsFor == c.sealedDigest() }

func (c *CHAP) sealedDigest() string {
	sum := sha256.Sum256(c.Sealed)
	return hex.EncodeToString(sum[:8])
}

// LacksSecret reports whether a user has no secret, as after a restore without it. Nobody can log in then.
func (c *CHAP) LacksSecret() bool {
	return len(c.Sealed) == 0 || c.MutualUser != "" && len(c.MutualSealed) == 0
}

// LUN finds a LUN by number.
func (t *Target) LUN(number uint16) (LUN, bool) {
	i, ok := slices.BinarySearchFunc(t.LUNs, number, compareLUN)
	if !ok {
		return LUN{}, false
	}
	return t.LUNs[i], true
}

func compareLUN(l LUN, number uint16) int { return int(l.Number) - int(number) }

// Event is one line of the operation log.
type Event struct {
	Revision int64     `json:"-"` // position in the log, increasing
	Time     time.Time `json:"time"`
	Node     string    `json:"node"`
	Kind     string    `json:"kind"` // noun.verb, such as volume.add
	Volume   string    `json:"volume,omitempty"`
	Target   string    `json:"target,omitempty"`
	Epoch    uint64    `json:"epoch,omitempty"`  // of the term concerned
	Reason   string    `json:"reason,omitempty"` // why a coordinator was chosen, moved or lost
	Text     string    `json:"text"`
	By       string    `json:"by,omitempty"` // the requesting user

	VolumeID string `json:"volumeId,omitempty"` // of Volume; not every event has it

	// These are as in api.Event. A recorder fills in the usual severity of the kind.
	Severity string `json:"severity,omitempty"`
	Schedule string `json:"schedule,omitempty"`
	Unlisted string `json:"unlisted,omitempty"`
}

// The values of Event.Severity.
const (
	SeverityInfo    = "info"
	SeverityWarning = "warning"
	SeverityError   = "error"
)

// OfflineOn reports whether the user has taken the volume offline on a node.
func (v *Volume) OfflineOn(node string) bool { return slices.Contains(v.Offline, node) }

// SetOffline records or withdraws the user's request to keep the volume offline on a node.
func (v *Volume) SetOffline(node string, on bool) {
	v.Offline = slices.DeleteFunc(v.Offline, func(n string) bool { return n == node })
	if on {
		v.Offline = append(v.Offline, node)
		slices.Sort(v.Offline)
	}
}

// Member is the record of a node of the cluster. Package members writes it.
type Member struct {
	Name    string    `json:"name"`
	Number  uint16    `json:"number"` // from 1, never reused; part of reservation keys
	Address string    `json:"address"`
	Role    string    `json:"role"`    // config.RoleNode or config.RoleWitness
	Serials []string  `json:"serials"` // of all certificates issued to it
	Joined  time.Time `json:"joined"`
	Leaving bool      `json:"leaving,omitempty"` // it is handing its vote over
	EtcdID  uint64    `json:"etcdId,omitempty"`  // its etcd member, 0: none
	// What it could do in its last session. See peers.Client.RecordFeatures.
	Features []string `json:"features,omitempty"`
}

// Witness reports whether the member only votes.
func (m *Member) Witness() bool { return m.Role == config.RoleWitness }

// VolumeSettings are the settings that a volume keeps through an eject, a backup and a restore.
type VolumeSettings = volumesetting.Stored
