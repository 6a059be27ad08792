package describe

const introduction = "Every node serves this API on its unix socket and, with `[api] address`, over " +
	"HTTPS. Later releases add calls, fields and values, and remove none.\n\nErrors: each status of " +
	"400 or above has a JSON body with a `code`, a `message` and often a `hint`. " +
	"Programs rely on the `code` and the `reason`, because the texts may change.\n\nJobs: with `Prefer: " +
	"respond-async` a change returns 202 immediately. On any node, GET `/v1/jobs/{id}` shows its " +
	"progress and outcome, and DELETE cancels it.\n\nRetries: a change with an `Idempotency-Key` is made " +
	"at most once. A retry on any node returns the first response, or the code `unknown` if the node that " +
	"did the work was lost.\n\nPages: a list is complete unless `limit` is given. Then the `Link` header " +
	"names the next page.\n\nStreams: one JSON value on each line. A stream that fails after its start ends " +
	"with the trailer `Lunar-Error`."

// operationTexts has the IDs and texts that the Go code does not supply. An empty field keeps the
// default. The first sentence is the summary.
var operationTexts = map[string]struct{ id, text string }{
	"GET /v1/openapi.json": {"getDescription", "Returns this description."},
	"GET /v1/version":      {"getVersion", "Returns the node's name and version."},
	"GET /v1/status":       {"", "Returns the cluster's health, capacity and load."},
	"GET /v1/jobs":         {"listJobs", "Lists the running jobs of all nodes, oldest first."},
	"GET /v1/log":          {"streamEvents", "Streams the cluster's events, oldest first."},
	"GET /v1/audit":        {"streamAudit", "Streams the audit log, oldest first."},
	"GET /v1/top":          {"", "Measures the I/O of the whole cluster. The call takes as long as `window`."},
	"GET /v1/trace/io":     {"traceIO", "Streams reports of where the node's I/O spends its time."},

	"GET /v1/volumes/{volume}/snapshot-space": {"getSnapshotSpace",
		"Returns the space that the snapshots use, and their owners."},
	"POST /v1/volumes/{volume}/snapshot-space": {"measureSnapshots", "Measures the space that the snapshots use. " +
		"It reads the extents of all files, and lists show the result afterwards."},
	"GET /v1/history":        {"getHistory", "Returns the load of the last 24 hours."},
	"GET /v1/backup-folders": {"listBackupFolders", "Lists the folders that the console offers as destinations."},
	"GET /v1/settings":       {"listSettings", "Lists the configuration with which the node runs."},
	"GET /v1/reasons":        {"getReasons", "Explains each reason for a volume's state."},
	"GET /v1/token":          {"getOwnToken", "Describes the caller's token."},
	"POST /v1/tokens":        {"createAPIToken", "Creates a token. Its secret is shown only in this response."},

	"GET /v1/history/io":      {"getIOHistory", "Returns the recorded I/O of images, volumes or hosts."},
	"PUT /v1/alerts/silences": {"silenceAlert", "Acknowledges or mutes a problem."},

	"GET /v1/sites/{name}": {"", "Describes a paired site, and tests the link in both directions."},
	"POST /v1/site-tokens": {"", "Creates a token with which one other cluster can pair. It is shown only here."},
	"POST /v1/sites":       {"", "Pairs with the cluster that created the token. It can be repeated with that token."},
	"PATCH /v1/sites/{name}": {"", "Changes a site's permissions or addresses. The address `auto` selects the " +
		"addresses that the site advertises."},
	"DELETE /v1/sites/{name}": {"", "Stops trusting a site, or withdraws its unused token. " +
		"A site that has replicas needs `force`."},

	"GET /v1/support-bundle": {"getSupportBundle", "Returns a tar.gz archive of logs and state, without secrets."},
	"GET /v1/cluster/save":   {"saveCluster", "Returns the cluster's database, secrets included."},
	"POST /v1/cluster/token": {"createJoinToken", ""},

	"POST /v1/volumes": {"", "Adds a device as a volume and brings it online. With a token, `device` is the " +
		"`wwid` of a disk from GET `/v1/disks`. A mirrored volume has two disks in `mirror`, and an empty `device`."},
	"GET /v1/nodes/{node}/disks": {"listNodeDisks", "Lists the block devices of any node that is up."},
	"POST /v1/volumes/{volume}/mirror/copies": {"", "Adds a further copy of a mirrored volume, and overwrites its " +
		"disk. With a token, `device` is the `wwid` of a disk from GET `/v1/nodes/{node}/disks`."},
	"POST /v1/volumes/{volume}/mirror/replacement": {"", "Overwrites a disk, which takes the place of its node's " +
		"copy once it has been filled. With a token, `device` is a `wwid`, as for a new copy."},
	"GET /v1/volumes/{volume}/follow": {"followVolume", "Streams a volume's state on the node, now and at each change."},
	"POST /v1/volumes/{volume}/repair": {"repairVolume", "Checks, repairs, defragments or trims a volume. " +
		"The last line has `result` or `error`. A repair that has begun to write cannot be canceled."},

	"GET /v1/snapshots/{volume}/diff":           {"diffSnapshots", "Lists the ranges in which two snapshots of an image differ."},
	"POST /v1/snapshots/{volume}/{name}/revert": {"revertImage", "Restores an image from a snapshot."},
	"DELETE /v1/snapshots/{volume}/{name}": {"",
		"Removes a snapshot, or one image of it. It needs `force` if the snapshot holds the only copy of some data."},
	"POST /v1/backups":      {"beginBackup", "Serves a point-in-time copy of a volume's images over NBD."},
	"GET /v1/backup-points": {"", "Lists a destination's restore points, oldest first."},
	"GET /v1/backup-points/listing": {"getBackupListing", "Lists a destination's restore points, " +
		"and names the folders that cannot be read."},

	"POST /v1/transfers": {"openTransfer", "Opens an image for an import or export over NBD. The response has one " +
		"line and stays open; closing it drops the transfer."},
	"GET /v1/transfers/{id}/nbd": {"connectTransfer", "Connects to a transfer's NBD export. " +
		"It needs HTTP/1.1 and `Upgrade: nbd`, at the node that opened the transfer."},
	"POST /v1/transfers/{id}/finish":    {"", "Completes a transfer whose content was copied."},
	"DELETE /v1/transfers/{id}":         {"", "Aborts a transfer and waits for its cleanup."},
	"PUT /v1/uploads/{volume}/{path}":   {"uploadImage", "Creates an image from the file in the body."},
	"GET /v1/downloads/{volume}/{path}": {"downloadImage", "Returns the raw content of an image, or of PATH@SNAPSHOT."},

	"POST /v1/targets/{target}/luns": {"mapLUN", ""},
	"DELETE /v1/targets/{target}/luns/{lun}": {"unmapLUN", "Removes a LUN from a target. " +
		"It needs `force` while initiators are logged in. With `image`, it refuses a LUN that has another image."},
	"PUT /v1/targets/{target}/allow/{initiator}": {"allowInitiator", "Adds an initiator, or `all`, to a target's " +
		"allow list. On an open target it needs `force` while others are logged in, and ends their sessions."},
	"DELETE /v1/targets/{target}/allow/{initiator}": {"disallowInitiator", "Removes an initiator from a target's " +
		"allow list. It needs `force` while the initiator is logged in, and ends its sessions."},
}

// parameterTexts describes parameters, for one path or for all.
var parameterTexts = map[string]string{
	"{volume}":    "the volume's name",
	"{path}":      "the image's path in the volume, with each slash as %2F",
	"{target}":    "the target's iSCSI name",
	"{initiator}": "the initiator's iSCSI name",
	"{lun}":       "the LUN's number",
	"{node}":      "the node's name",
	"{network}":   "the network's name",
	"{user}":      "the user's name",
	"{name}":      "its name",
	"{id}":        "its ID",
	"{point}":     "the point's name",

	"/v1/limits/{volume} ?path": "an image, or a folder with a trailing slash; default: the whole volume",

	"?volume":   "only this volume; default: all",
	"?target":   "only this target; default: all",
	"?lun":      "only this LUN; default: all",
	"?path":     "only this image; default: all",
	"?force":    "proceed even if data or access is lost",
	"?follow":   "stay open for new entries",
	"?limit":    "the number of rows; default: 20",
	"?window":   "how long to measure; default: 1s",
	"?order":    "what the rows are sorted by; default: iops",
	"?slowest":  "how many of the slowest commands to show",
	"?interval": "time between reports; default: 1s",
	"?for":      "how long to trace; default: until the connection closes",
	"?env_file": "a file on the node with variables for restic or rclone",

	"/v1/support-bundle ?node":           "only this node; default: all nodes",
	"/v1/cluster/update ?allow-unsigned": "nodes without a trusted key accept any bundle; only through the node's socket",
	"/v1/cluster/update ?dry-run":        "if present, only check the cluster and the first 128 KiB of the bundle",

	"/v1/history/io ?kind":  "the kind of the objects; default: image",
	"/v1/history/io ?name":  "only this image, volume or initiator; default: all",
	"/v1/history/io ?span":  "the length of the period, at most 720h; default: 24h",
	"/v1/history/io ?until": "the end of the period, as in RFC 3339; default: now",
	"/v1/history/io ?order": "what the objects are sorted by; default: `waitShare`",

	"/v1/alerts/silences ?problem": "required: the key or the kind",

	"/v1/jobs ?all": "include the caller's finished jobs; for an administrator, those of " +
		"all callers",
	"/v1/snapshots ?brief":              "measure nothing: all finished snapshots are `unmeasured`",
	"/v1/snapshots ?exact":              "read all extents of the snapshots, however long that takes",
	"/v1/log ?after":                    "the `seq` of the last event that the client has",
	"/v1/backups/{name} {name}":         "the backup's ID, or its volume's name",
	"/v1/backup-points/listing ?from":   "required: the destination",
	"/v1/backup-points ?from":           "required: the destination",
	"/v1/snapshots/{volume}/diff ?path": "required: the image's path in the volume",
	"/v1/snapshots/{volume}/diff ?from": "required: the name of one snapshot",
	"/v1/snapshots/{volume}/diff ?to":   "required: the name of the other snapshot",
	"/v1/uploads/{volume}/{path} ?size": "required: the file's size in bytes, or that of all files",
	"/v1/uploads/{volume}/{path} ?file": "the file's original name, used for its extension and in messages",
	"/v1/uploads/{volume}/{path} ?several": "if present, the body is a line of JSON that lists files by `name` " +
		"and `size`, and then their contents",
	"/v1/downloads/{volume}/{path} ?dry-run": "if present, only check the request",
	"/v1/uploads/{volume}/{path} ?dry-run":   "if present, only check the request and the file's first bytes",
	"/v1/uploads/{volume}/{path} ?format":    "`raw`: take the content as it is, even if it looks like another format",

	"/v1/images/{volume}/{path}/attachment ?initiator": "required: the host's iSCSI name, or `all`",
	"/v1/images/{volume}/{path}/attachment ?ifIdle":    "fail with `busy` instead of ending a session",
}

// commonFields describes the fields that mean the same in every type, unless they have a comment.
var commonFields = map[string]string{
	"volume":      "the volume's name",
	"node":        "the node's name",
	"path":        "the image's path in the volume",
	"image":       "VOLUME/PATH",
	"target":      "the target's iSCSI name",
	"initiator":   "the initiator's iSCSI name",
	"lun":         "the LUN's number in its target",
	"coordinator": "the node that has the volume mounted",
	"epoch":       "increases each time the volume gets a coordinator",
	"wwid":        "the disk's worldwide identifier",
	"naa":         "the identifier by which hosts recognize the disk",
	"portals":     "HOST:PORT each, where initiators log in",
	"reason":      "why it is in that state",
	"fileSystem":  "xfs or ext4",
	"force":       "proceed even if data or access is lost",
	"size":        "bytes",
	"free":        "bytes",
}

// tagOfNoun groups the paths whose first part is not a group of its own.
var tagOfNoun = map[string]string{
	"openapi.json": "system", "version": "system", "settings": "system", "support-bundle": "system",
	"status": "monitoring", "log": "monitoring", "top": "monitoring", "trace": "monitoring", "history": "monitoring",
	"disks": "volumes", "reasons": "volumes", "uploads": "transfers", "downloads": "transfers",
	"limits":   "images",
	"sessions": "targets", "heartbeats": "networks", "backup-points": "backups", "nodes": "cluster",
	"moves": "images", "forwards": "images", "backup-destinations": "backups",
	"token": "access", "tokens": "access", "endpoint": "access", "audit": "access", "web": "access",
}
