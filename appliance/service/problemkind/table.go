package problemkind

import "lunar/appliance/api"

// table has every kind, in the order of their declarations in table_*.go.
var table []*Kind

// define adds a row. The impact states the consequence of the problem; only a notice has none.
func define(name, key string, health api.Health, page api.ConsolePage, s scope, about, impact, advice string) *Kind {
	k := &Kind{name: name, key: key, health: health, page: page, scope: s, about: about, impact: impact, advice: advice}
	table = append(table, k)
	return k
}

// scope says what becomes of an alert while a node is down.
type scope string

const (
	// The problem ends once no running node reports it.
	clusterScope scope = "cluster"
	// Only the node {name} can see the problem, which outlasts a restart. So its alert lasts while that node is down.
	// The key begins with "node/{name}/".
	nodeScope scope = "node"
)

const (
	notice   = api.HealthNotice
	warning  = api.HealthWarning
	critical = api.HealthCritical
)

// DefaultAdvice is what an alert advises if its problem has no advice.
const DefaultAdvice = "`lunarctl status` shows the current state, and `lunarctl log` shows the events that led to it"

// Advice that several kinds share.
const (
	readVolumeLog = "`lunarctl log --volume {name}` shows what happened"
	makeRoom      = "delete images or snapshots, move images with `lunarctl image move {name}/PATH VOLUME`, or " +
		"enlarge the LUN and run `lunarctl volume grow {name}`"
	useRoom      = "run `lunarctl volume grow {name}` to use the rest of its LUN"
	runLessOften = "run it less often: lunarctl schedule set {name} --when TIMES"

	replaceCopy = "run `lunarctl volume mirror remove {name} {id}`, and then " +
		"`lunarctl volume mirror add {name} NODE:DEVICE`"
	replaceDisk = "`lunarctl volume mirror replace {name} {id}:DEVICE`"

	repairSANPaths = "check the node's cables, switch ports and array ports; if the paths were removed on purpose: " +
		"lunarctl node forget-paths {name}"
	repairSANPortal = "the login is retried; `lunarctl node san show --node {name}` shows each portal"
	renewToken      = "give its client a new token from `lunarctl token create {name} --role ROLE --replace`, " +
		"or if it is no longer needed: lunarctl token revoke {name}"
)

// Impacts that several kinds share.
const (
	noDatabase    = "the node cannot change the configuration, and host I/O through it may stop"
	fewerNetworks = "cluster traffic has less redundancy, and a node without another network is isolated"
	slowFencing   = "a failover may take longer, or wait for an administrator"
	noVolumeIO    = "hosts cannot use the volume's images through the affected node"
	noSpace       = "once the volume is full, writes that need new space fail, and VMs may stop"
	fewerSANPaths = "the node has less redundancy; without any path, its I/O is redirected and slower"
	fewerPaths    = "a host that loses its remaining paths loses its disks"
	expiryAhead   = "connections that verify the certificate will fail after it expires"
	expiryPassed  = "new connections that verify the certificate fail"
	tokenExpiry   = "clients cannot use the API with an expired token"
	skippedRuns   = "snapshots, backups or checks run less often than planned"
	noRuns        = "the schedule does not protect any image"
	oldBackup     = "a restore would lose more changes than the schedule allows for"
	oldReplica    = "an unplanned failover would lose all writes since the standby's newest point"
	corruptCopy   = "the images at one of the sites may be corrupt"
	oneCopy       = "if the remaining copy's node fails, the volume stops; if its disk fails, data is lost"
	unmonitored   = "other problems may go unreported"
)

// LimitQueueing is the advice of EndlessQueue, and of the refusal that prevents that problem.
const LimitQueueing = "write 150 to /sys/module/dm_multipath/parameters/queue_if_no_path_timeout_secs there, and " +
	"keep that module option in /etc/modprobe.d; on a hypervisor, instead set no_path_retry fail for the LUN's " +
	"WWID in /etc/multipath.conf, and run multipathd reconfigure"
