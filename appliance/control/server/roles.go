package server

import "lunar/appliance/api"

// The least role that a route needs. No token has socketOnly, which is for routes that name a path
// on the node, a program or a secret, and for joining and leaving.
const (
	viewer     = api.TokenViewer
	operator   = api.TokenOperator
	admin      = api.TokenAdmin
	socketOnly = "socket"
)

// accessRule says which tokens may call a route.
type accessRule struct {
	role string
	// scope checks that a volume's token stays within its volumes. If it is nil, such a token is
	// refused. Results pass through restrict, which has to know each type that lists volumes.
	scope requestCheck
	// options refuses those uses of the route that stay with the socket. It may be nil.
	options requestCheck
	// sensitive marks a GET that is audited like a change.
	sensitive bool
}

// accessRules is the table of roles. A route without a row is refused to every token.
var accessRules = map[string]accessRule{
	"GET /v1/version":  {role: viewer, scope: unchecked},
	"GET /v1/reasons":  {role: viewer, scope: unchecked},
	"GET /v1/status":   {role: viewer},
	"GET /v1/history":  {role: viewer},
	"GET /v1/top":      {role: viewer},
	"GET /v1/trace/io": {role: operator}, // it slows I/O down
	"GET /v1/sessions": {role: viewer, scope: findTargets},
	"GET /v1/jobs":     {role: viewer, scope: unchecked},
	"GET /v1/log":      {role: viewer, scope: queryVolume},
	"GET /v1/audit":    {role: admin},

	"GET /v1/openapi.json": {role: viewer, scope: unchecked},
	"GET /v1/jobs/{id}":    {role: viewer, scope: unchecked}, // package jobs checks the owner
	"DELETE /v1/jobs/{id}": {role: operator, scope: unchecked},

	"GET /v1/disks":                      {role: admin},
	"GET /v1/volumes":                    {role: viewer, scope: unchecked},
	"POST /v1/volumes":                   {role: admin, options: diskByWWID},
	"GET /v1/volumes/{volume}":           {role: viewer, scope: pathVolume},
	"GET /v1/volumes/{volume}/follow":    {role: viewer, scope: pathVolume},
	"DELETE /v1/volumes/{volume}":        {role: admin},
	"POST /v1/volumes/{volume}/rename":   {role: admin},
	"POST /v1/volumes/{volume}/redirect": {role: admin},
	"POST /v1/volumes/{volume}/move":     {role: admin},
	"POST /v1/volumes/{volume}/grow":     {role: admin},
	"PUT /v1/volumes/{volume}/auto-grow": {role: admin},
	"GET /v1/volumes/{volume}/space":     {role: viewer, scope: pathVolume},
	"POST /v1/volumes/{volume}/repair":   {role: admin},
	"POST /v1/volumes/{volume}/online":   {role: admin},
	"POST /v1/volumes/{volume}/offline":  {role: admin},

	"GET /v1/images":                         {role: viewer, scope: queryVolume},
	"POST /v1/images":                        {role: operator, scope: withBody(newImageInScope)},
	"GET /v1/images/{volume}/{path}":         {role: viewer, scope: pathVolume},
	"PATCH /v1/images/{volume}/{path}":       {role: operator, scope: withBody(changedImageInScope)},
	"DELETE /v1/images/{volume}/{path}":      {role: operator, scope: pathVolume},
	"GET /v1/images/{volume}/{path}/hook":    {role: socketOnly},
	"PUT /v1/images/{volume}/{path}/hook":    {role: socketOnly},
	"DELETE /v1/images/{volume}/{path}/hook": {role: socketOnly},

	"GET /v1/images/{volume}/{path}/snapshots":     {role: viewer, scope: pathVolume},
	"GET /v1/volumes/{volume}/attachments":         {role: viewer, scope: pathVolume},
	"GET /v1/images/{volume}/{path}/attachment":    {role: viewer, scope: pathVolume},
	"POST /v1/images/{volume}/{path}/attachment":   {role: operator, scope: pathVolume},
	"DELETE /v1/images/{volume}/{path}/attachment": {role: operator, scope: pathVolume},

	"GET /v1/snapshots":                         {role: viewer, scope: queryVolume},
	"POST /v1/snapshots":                        {role: operator, scope: withBody(snapshotInScope)},
	"GET /v1/snapshots/{volume}/diff":           {role: viewer, scope: pathVolume},
	"DELETE /v1/snapshots/{volume}/{name}":      {role: operator, scope: pathVolume},
	"POST /v1/snapshots/{volume}/{name}/revert": {role: operator, scope: pathVolume},

	"POST /v1/transfers":                {role: operator, scope: withBody(newTransferInScope)},
	"GET /v1/transfers/{id}/nbd":        {role: operator, scope: transferInScope, sensitive: true},
	"POST /v1/transfers/{id}/finish":    {role: operator, scope: transferInScope},
	"DELETE /v1/transfers/{id}":         {role: operator, scope: transferInScope},
	"PUT /v1/uploads/{volume}/{path}":   {role: operator, scope: pathVolume},
	"GET /v1/downloads/{volume}/{path}": {role: operator, scope: pathVolume, sensitive: true},

	"GET /v1/backup-points":          {role: admin, options: backupPointsOptions},
	"POST /v1/backup-points":         {role: admin, options: withBody(runBackupOptions)},
	"POST /v1/backup-points/restore": {role: admin, options: withBody(restoreBackupOptions)},

	"GET /v1/backups":           {role: viewer, scope: unchecked},
	"POST /v1/backups":          {role: operator, options: withBody(backupOptions)},
	"DELETE /v1/backups/{name}": {role: operator},

	"GET /v1/schedules":             {role: viewer},
	"POST /v1/schedules":            {role: admin, options: withBody(newScheduleOptions)},
	"GET /v1/schedules/{name}":      {role: viewer},
	"PATCH /v1/schedules/{name}":    {role: admin, options: withBody(changedScheduleOptions)},
	"DELETE /v1/schedules/{name}":   {role: admin},
	"POST /v1/schedules/{name}/run": {role: admin},

	"GET /v1/targets":                               {role: viewer, scope: findTargets},
	"POST /v1/targets":                              {role: operator, scope: unchecked},
	"DELETE /v1/targets/{target}":                   {role: operator, scope: ownTarget},
	"POST /v1/targets/{target}/luns":                {role: operator, scope: withBody(newLUNInScope)},
	"DELETE /v1/targets/{target}/luns/{lun}":        {role: operator, scope: lunInScope},
	"PUT /v1/targets/{target}/allow/{initiator}":    {role: operator, scope: ownTarget},
	"DELETE /v1/targets/{target}/allow/{initiator}": {role: operator, scope: ownTarget},
	"PUT /v1/targets/{target}/chap":                 {role: socketOnly},

	"GET /v1/cluster":           {role: viewer, scope: unchecked},
	"POST /v1/cluster/validate": {role: admin},
	"POST /v1/cluster/init":     {role: socketOnly},
	"POST /v1/cluster/join":     {role: socketOnly},
	"POST /v1/cluster/leave":    {role: socketOnly},
	"POST /v1/cluster/token":    {role: socketOnly},
	"GET /v1/cluster/save":      {role: socketOnly, sensitive: true},

	"GET /v1/nodes":                {role: viewer, scope: unchecked},
	"GET /v1/nodes/{node}":         {role: viewer},
	"POST /v1/nodes/{node}/drain":  {role: admin},
	"POST /v1/nodes/{node}/resume": {role: admin},
	"DELETE /v1/nodes/{node}":      {role: socketOnly},
	"GET /v1/networks":             {role: viewer, scope: unchecked},
	"PATCH /v1/networks/{network}": {role: admin},
	"GET /v1/heartbeats":           {role: viewer},

	"GET /v1/alerts/channels":              {role: admin},
	"PUT /v1/alerts/channels/{name}":       {role: socketOnly},
	"DELETE /v1/alerts/channels/{name}":    {role: admin},
	"POST /v1/alerts/channels/{name}/test": {role: admin},

	"GET /v1/settings":                  {role: admin},
	"GET /v1/web":                       {role: admin},
	"GET /v1/web/users":                 {role: admin},
	"POST /v1/web/users":                {role: socketOnly},
	"PUT /v1/web/users/{user}/password": {role: socketOnly},
	"DELETE /v1/web/users/{user}":       {role: admin},

	"GET /v1/endpoint":         {role: viewer, scope: unchecked},
	"GET /v1/token":            {role: viewer, scope: unchecked},
	"GET /v1/tokens":           {role: admin},
	"POST /v1/tokens":          {role: socketOnly},
	"DELETE /v1/tokens/{name}": {role: admin},
}

// RouteAccess describes who may call a route from afar.
type RouteAccess struct {
	Role         string // the least role, "socket", or "" if the table has no row
	VolumeTokens bool   // a volume's token of that role may call it for its volumes
}

// RoleOf returns a route's row in the table of roles.
func RoleOf(pattern string) RouteAccess {
	rule := accessRules[pattern]
	return RouteAccess{rule.role, rule.scope != nil}
}
