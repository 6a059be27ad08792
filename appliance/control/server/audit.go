package server

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"

	"lunar/appliance/api"
	"lunar/appliance/internal/volumesetting"
)

// auditedArguments are the only query parameters and body fields that reach the audit log, so that
// a new field with a secret stays out of it. TestEveryArgumentHasAnAuditDecision lists the others. An entry is cut
// at its end, so the arguments that change the meaning of a call come first.
var auditedArguments = withVolumeSettings([]string{
	"dryRun", "dry_run", dryRunParameter, "checkOnly",
	"force", "acceptLoss", "name", "volume", "image", "as", "point", "path",
	"from", "to", "device", "mirror", "format", "size", "lun", "export", "snapshot", "node",
	"initiator", "address", "role", "seconds", "replace", "on", "remove", "volumes", "folders", "images",
	allowUnsigned,
	"portals", "protocol", "all", "allowUnfenced",
	"allow", "addresses", "iops", "bandwidth", "exempt", "powerOff",
	"erase", "discard", "unplanned", "newIdentity", "keepIdentity",
	"confirm", "takeOver", "take_over", "reuse", "insecure", "unencrypted", "noChap", "no_chap",
	"problem", "durationNs", "target", "site", "series", "points", "sources", "nodes", "count", "type",
	"task", "when", "zone", "keep", "paused", "strict", "everyNs", "verifyEveryNs", "rate", "burst_ns", "level",
	"unverified", "read_only", "overlay_size",
	"full", "compress", "noCompress", "encrypt", "noHooks", "no_hooks", "readPercent", "read_percent", "backupExempt",
	"as_of_point", "images_only", "skip_damaged", "since", "listen", "redirect", "allNodes", "kubernetes",
	"thick", "growOnly", "exclusive", "alias", "mutual", "naa", "serial", "ifIdle", "file", "digest",
	"keepSessions",
	"defragment", "noCheck", "online", "trim", "unshare", "bytes", "metric", "liveMigration",
	"server", "share", "remoteOnly", "keepSecret",
	"initiators", "hosts", "newHosts", "add", "adopt", "schedule",
})

// withVolumeSettings adds the fields of api.ChangeVolume that names lacks.
func withVolumeSettings(names []string) []string {
	for _, s := range volumesetting.All {
		if !slices.Contains(names, s.JSONName()) {
			names = append(names, s.JSONName())
		}
	}
	return names
}

// volumeSettingFields are the only arguments whose value may be an object.
var volumeSettingFields = withVolumeSettings(nil)

// dryRunParameter counts by its presence in a query, whatever its value.
const dryRunParameter = "dry-run"

// auditedSwitches are the arguments for which false is an order, not a default.
var auditedSwitches = withVolumeSettings([]string{
	"on", "paused", "strict", "backupExempt", "compress", "noCompress", "encrypt", "unencrypted", "noHooks",
})

// auditDetail lists a request's audited arguments.
func auditDetail(query url.Values, body []byte) string {
	fields := auditedFields(body)
	if query.Has(dryRunParameter) {
		query.Set(dryRunParameter, "true")
	}
	var out []string
	for _, name := range auditedArguments {
		for _, value := range []string{fields[name], query.Get(name)} {
			if (name == "to" || name == "from") && strings.Contains(value, ":") {
				value = "…" // the address of a repository may include credentials
			}
			if name == "server" || name == "share" {
				value = value[strings.LastIndex(value, "@")+1:] // without credentials
			}
			if value != "" && (value != "false" || slices.Contains(auditedSwitches, name)) {
				out = append(out, fmt.Sprintf("%s=%.200s", name, value))
			}
		}
	}
	return strings.Join(out, " ")
}

// auditedFields returns the audited arguments in a JSON object. As for a route, the case of a name
// does not matter and the last value counts.
func auditedFields(body []byte) map[string]string {
	fields := map[string]string{}
	dec := json.NewDecoder(bytes.NewReader(body))
	dec.UseNumber()
	if open, _ := dec.Token(); open != json.Delim('{') {
		return nil
	}
	for dec.More() {
		var value any
		name, err := dec.Token()
		if err != nil || dec.Decode(&value) != nil {
			break
		}
		key, _ := name.(string)
		i := slices.IndexFunc(auditedArguments, func(known string) bool { return strings.EqualFold(known, key) })
		if i < 0 {
			continue
		}
		if object, ok := value.(map[string]any); ok && slices.Contains(volumeSettingFields, auditedArguments[i]) {
			value = auditedMembers(object)
		}
		if text, ok := plainValue(value); ok {
			fields[auditedArguments[i]] = text
		}
	}
	return fields
}

// auditedMembers lists the audited arguments in an object, as NAME:VALUE.
func auditedMembers(object map[string]any) (members []any) {
	for _, name := range slices.Sorted(maps.Keys(object)) {
		if text, ok := plainValue(object[name]); ok && slices.Contains(auditedArguments, strings.ToLower(name)) {
			members = append(members, name+":"+text)
		}
	}
	return members
}

// plainValue formats a JSON scalar or a list of them. An object in a list appears by its name.
func plainValue(value any) (string, bool) {
	switch v := value.(type) {
	case string, bool, json.Number:
		return fmt.Sprint(v), true
	case []any:
		items := make([]string, len(v))
		for i := range v {
			items[i], _ = v[i].(string)
			if object, ok := v[i].(map[string]any); ok {
				items[i] = objectName(object)
			}
		}
		return strings.Join(items, ","), true
	}
	return "", false
}

// objectName returns an object's name, or NODE:DEVICE for a mirror's disk.
func objectName(object map[string]any) string {
	texts := map[string]string{}
	for key, value := range object {
		texts[strings.ToLower(key)], _ = value.(string)
	}
	if texts["device"] != "" {
		return api.MirrorDisk{Node: texts["node"], Device: texts["device"]}.Text()
	}
	return texts["name"]
}

// auditedCall observes the response to a call, and records the call at its end.
type auditedCall struct {
	statusRecorder
	log     func(api.AuditEntry)
	entry   api.AuditEntry
	refusal api.Error // from the body of an error response

	mu       sync.Mutex // guards what follows
	result   string     // of the backend; "" until it has returned
	answered bool
}

type auditedCallKey struct{}

func beginAudit(c *checkedRequest, w http.ResponseWriter) *auditedCall {
	r := c.r
	a := &auditedCall{statusRecorder: statusRecorder{ResponseWriter: w}, log: c.s.o.Audit, entry: api.AuditEntry{
		By: api.AuthorOf(r.Context()), Via: api.ViaSocket, Call: r.Method + " " + r.URL.Path, Detail: auditDetail(r.URL.Query(), c.body),
	}}
	switch {
	case c.token != nil:
		a.entry.Via, a.entry.From = api.ViaAPI, r.RemoteAddr
	case strings.Contains(r.RemoteAddr, ":"):
		a.entry.Via, a.entry.From = api.ViaConsole, r.RemoteAddr
	}
	c.addValue(auditedCallKey{}, a)
	return a
}

// Write implements http.ResponseWriter.
func (a *auditedCall) Write(p []byte) (int, error) {
	if a.status >= http.StatusBadRequest && a.refusal.Code == "" {
		a.refusal.Code = api.Failed
		_ = json.Unmarshal(p, &a.refusal)
	}
	return a.statusRecorder.Write(p)
}

// withAuditedResult makes a route report its backend's result, which the status does not show for a
// stream or a job.
func withAuditedResult(rt Route) Route {
	serve := rt.serve
	rt.serve = func(x *routeCall) error {
		err := serve(x)
		if a, ok := x.r.Context().Value(auditedCallKey{}).(*auditedCall); ok {
			a.setResult(err)
		}
		return err
	}
	return rt
}

// setResult keeps only the code of an error, because a message may quote the request.
func (a *auditedCall) setResult(err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.result = api.AuditOK; err != nil {
		a.result = string(api.CodeOf(err))
	}
	if a.answered {
		a.entry.Result = a.result
		a.log(a.entry)
	}
}

func (a *auditedCall) end() {
	a.mu.Lock()
	defer a.mu.Unlock()
	byStatus := api.AuditOK
	if a.status == http.StatusAccepted || a.status == 0 {
		byStatus = api.AuditAccepted
	}
	a.answered, a.entry.Result = true, cmp.Or(a.result, string(a.refusal.Code), byStatus)
	a.log(a.entry)
}
