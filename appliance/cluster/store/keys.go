package store

// Root is the prefix of all keys. Keys and their JSON values are a released format.
const Root = "/lunar/v1/"

// Keys of package records.
const (
	VolumeKeys      = Root + "volume/"       // ID → Volume
	VolumeNameKeys  = Root + "volume-name/"  // name → ID
	WWIDKeys        = Root + "volume-wwid/"  // WWID → ID
	TargetKeys      = Root + "target/"       // name → Target
	ReservationKeys = Root + "reservations/" // NAA → blob
	EventKeys       = Root + "event/"        // random ID → Event
	ScheduleKeys    = Root + "schedule/"     // name → Schedule
	BackupAgeKeys   = Root + "backup-ages/"  // schedule's name → BackupAges
	VerifyTurnsKey  = Root + "verify-turns"  // verifyTurns
	HookLockKeys    = Root + "hook-lock/"    // volume ID/lease → nothing
	WebUserKeys     = Root + "web-user/"     // name → WebUser
	LUNVersionKey   = Root + "lun-version"   // written with each new or changed LUN
	JobKeys         = Root + "job/"          // ID → Job

	RemovedDestinationKeys = Root + "removed-destination/" // name → Destination, without its secret

	VolumeHistoryKeys = Root + "volume-history/" // volume ID → VolumeHistory
	DeletedTargetKeys = Root + "deleted-target/" // name → deletedTarget
	DestinationKeys   = Root + "destination/"    // name → Destination
	WaitingKeys       = Root + "waiting/"        // volume ID → WaitingSetup
	FenceDeviceKeys   = Root + "fence-device/"   // node → FenceDevice

	SiteKeys        = Root + "site/"         // name → Site
	SiteTokenKeys   = Root + "site-token/"   // hash → SiteToken
	SiteIdentityKey = Root + "site-identity" // SiteIdentity
	ReplicaKeys     = Root + "replica/"      // ID → Replica
	MoveKeys        = Root + "move/"         // volume ID/hash of the path → Move
	ForwardKeys     = Root + "forward/"      // hash of the path/ID of the first volume → Forward

	SiteListenerKeys = Root + "site-listener/" // node → SiteListener
	AllSiteKeys      = Root + "site"           // begins all keys of records.SiteStore
)

// Keys of package members. The network keys share a prefix, so that one watch sees them.
const (
	ClusterKey         = Root + "cluster"     // clusterRecord
	MemberKeys         = Root + "member/"     // node → records.Member
	TokenKeys          = Root + "token/"      // hash → tokenRecord, while it is valid
	PastTokenKeys      = Root + "token-past/" // hash → tokenRecord, a day longer
	RevokedKeys        = Root + "revoked/"    // serial number → revocationRecord
	AcceptedKey        = Root + "accepted"    // number of the last AcceptExternal
	NetworkKeys        = Root + "network/"
	NetworkSettingsKey = NetworkKeys + "settings"
	InterfaceKeys      = NetworkKeys + "interfaces/" // node → its interfaces
)

// Keys of package elections that form a View. They share a prefix, so that one watch sees them in
// order. Sessions, coordinators and holds expire with their node's lease.
const (
	ElectionKeys    = Root + "election/"
	SessionKeys     = ElectionKeys + "session/"     // node → Presence
	CoordinatorKeys = ElectionKeys + "coordinator/" // volume ID → Coordinator
	SuccessionKeys  = ElectionKeys + "succession/"  // volume ID → Succession
	DrainKeys       = ElectionKeys + "drain/"       // node → DrainRecord
	HoldKeys        = ElectionKeys + "hold/"        // volume ID/reason → VolumeHold
	MirrorKeys      = ElectionKeys + "mirror/"      // volume ID → records.Mirror
)

// Other keys of package elections. Only ServingKeys and SettledKeys have a lease: the rest is
// needed after a session has ended.
const (
	EndingKeys      = Root + "ending/"      // node → endRecord
	FencingKeys     = Root + "fencing/"     // node → fencingRecord
	IncarnationKeys = Root + "incarnation/" // node → number of its last session
	RenewalKeys     = Root + "renewal/"     // node → renewalRecord
	ServingKeys     = Root + "serving/"     // NAA/node → acknowledged revision of reservations
	SettledKeys     = Root + "settled/"     // NAA/node → revision up to which resets have ended their commands
)

// Keys that say whether a node's ServingKeys and SettledKeys count; see serving_lease.go in package elections.
const (
	AckLeaseKeys  = Root + "ack-lease/"
	AckOwnerKeys  = AckLeaseKeys + "owner/"  // node → whether it can be activated; has the acknowledgements' lease
	AckActiveKeys = AckLeaseKeys + "active/" // node → true; has the session's lease
)

// FormatKey holds the format number of the database. Releases up to 0.8 neither write nor read it.
const FormatKey = Root + "format"

// HostsKey holds records.HostDirectory.
const HostsKey = Root + "hosts"

// RolloutKey holds records.Rollout.
const RolloutKey = Root + "rollout"

// BackpressureKey exists while a voter has no room for writes to ReservationKeys. It has a short lease.
const BackpressureKey = Root + "backpressure"

// Keys of records.WebSetupStore.
const (
	WebSetupKey    = Root + "web-setup"    // whether browser setup is on
	WebPasswordKey = Root + "web-one-time" // hash of the valid one-time password

	WebSetupLeftKey = Root + "web-setup-left" // its remaining time; kept until its join tokens are revoked
)

// Keys of records.AlertStore.
const (
	RaisedAlertKeys  = Root + "alert/raised/"  // key → RaisedAlert
	AlertChannelKeys = Root + "alert/channel/" // name → AlertChannel
	SilenceKeys      = Root + "alert/silence/" // key or kind → Silence
	AlertJournalKey  = Root + "alert/journal"  // what was sent, and by whom
)

// Keys of records.TokenStore and records.AuditStore.
const (
	APITokenKeys       = Root + "api-token/"        // name → AccessToken
	APITokenVersionKey = Root + "api-token-version" // random, new with each change of the tokens
	APITokenUseKey     = Root + "api-token-use"     // token ID → TokenUse, as one record
	TargetOwnerKeys    = Root + "target-owner/"     // name → TargetOwner
	AuditKeys          = Root + "audit/"            // section/ID-size → list of AuditEntry
)

// AttachedPrefix begins the names of the targets of attached images.
const AttachedPrefix = "iqn.2026-01.lunar.image:"
