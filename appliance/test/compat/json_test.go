package compat

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/internal/profile"
	"lunar/appliance/machine/firstboot"
	"lunar/appliance/machine/slot"
	"lunar/appliance/service/transfer/diskfile"
)

// jsonArguments holds the arguments with which each command is run against sampleNode.
var jsonArguments = map[string]string{
	"status": "", "version": "", "log": "", "top": "--once", "session list": "",
	"host create": "x --initiator x", "host set": "x --add x", "host chap": "x --remove",
	"host map": "x x/x", "host unmap": "x x", "host instructions": "x", "host delete": "x",
	"host-group create": "x", "host-group set": "x --add x", "host-group chap": "x --remove",
	"host-group map": "x x/x", "host-group unmap": "x x", "host-group instructions": "x", "host-group delete": "x",
	"host-group list": "", "host-group show": "x",
	"host list": "", "host show": "x", "host forget-paths": "x", "node forget-paths": "x",
	"node san show": "", "node san connect": "x --portal x", "node san disconnect": "x", "node san rescan": "",
	"node fence-device list": "", "node fence-device set": "x --address x --user x",
	"node fence-device test": "x", "node fence-device remove": "x",
	"trace io": "", "trace heartbeat": "--for 1ms",
	"volume add": "x", "volume list": "", "volume show": "x", "volume rename": "x y", "volume move": "x", "volume grow": "x",
	"volume redirect": "x on", "volume online": "x", "volume offline": "x", "volume eject": "x", "volume repair": "x",
	"volume replace": "x x", "volume set": "x --allow-unfenced on", "volume approve": "x --yes",
	"volume mirror replace": "x x:x", "volume mirror cancel-replace": "x",
	"volume mirror add": "x x:x", "volume mirror remove": "x x", "volume mirror use": "x x --accept-loss",
	"volume mirror verify": "x --no-wait", "volume mirror limit": "x default",
	"image create": "x/x --size 1GiB", "image list": "", "image show": "x/x", "image resize": "x/x --size 1GiB",
	"image rename": "x/x x/y", "image clone": "x/x x/y", "image delete": "x/x", "image hook": "x/x",
	"image limit": "x/x --iops 100", "image limits": "", "image recovered": "", "image recover": "x",
	"snapshot create": "x/x", "snapshot list": "", "snapshot delete": "x/x@x", "snapshot revert": "x/x@x",
	"image move": "x/x y --no-wait", "image moves": "--all", "volume drain": "x --no-wait",
	"snapshot measure": "x", "snapshot convert": "x",
	"snapshot diff": "x/x@x x/x@y", "backup begin": "x", "backup end": "x", "backup list": "",
	"backup run": "x --to /x", "backup points": "--from /x", "backup restore": "x/x --from /x",
	"backup destination add": "x x:/x", "backup destination list": "", "backup destination test": "x",
	"backup destination purge":  "x",
	"backup destination remove": "x",
	"backup verify":             "--from /x", "backup exempt": "x/x",
	"backup pin": "x --from /x", "backup unpin": "x --from /x", "backup map": "x/x --from /x --allow x",
	"backup unmap": "x", "backup mappings": "",
	"backup delete": "x/x --from /x", "backup prune": "x --from /x --keep 1",
	"target create": "x", "target list": "", "target show": "x", "target delete": "x", "target map": "x x/x",
	"target restrict": "x", "session end": "x",
	"target unmap": "x 1", "target allow": "x x", "target chap": "x --remove", "target offer": "x --all",
	"cluster init": "", "cluster status": "", "cluster token": "", "cluster join": "x --token x", "cluster leave": "",
	"cluster validate": "", "cluster save": "saved --unencrypted",
	"node list": "", "node show": "x", "node drain": "x", "node resume": "x", "node evict": "x",
	"node fence": "x", "cluster shutdown": "",
	"job list": "", "job show": "x", "job wait": "x", "job cancel": "x",
	"network list": "", "network set": "x --role none",
	"web enable": "", "web disable": "", "api enable": "", "api disable": "", "node rename": "x y",
	"web setup on": "", "web setup off": "", "web setup status": "", "web one-time-password": "",
	"node network show": "x", "node network set": "x x --dhcp", "node network remove": "x x",
	"node network servers": "x", "node network apply": "x x", "node network confirm": "x", "node network rollback": "x",
	"node machine": "x", "node reboot": "x", "update status": "", "update cancel": "", "update resume": "",
	"web status": "", "web user add": "x", "web user passwd": "x", "web user remove": "x", "web user list": "",
	"history image": "", "history volume": "", "history host": "", "history capacity": "", "web user reset-totp": "x",
	"alert problems": "", "alert acknowledge": "x", "alert mute": "x", "alert unmute": "x", "alert silences": "",
	"alert add": "x --type slack", "alert list": "", "alert remove": "x", "alert test": "x",
	"schedule create": "x trim x --when daily", "schedule delete": "x", "schedule list": "", "schedule pause": "x",
	"schedule resume": "x", "schedule run": "x", "schedule set": "x --when daily", "schedule show": "x",
	"replica create": "x x --site x --to x", "replica list": "", "replica show": "x", "replica set": "x --rate 0",
	"replica pause": "x", "replica resume": "x", "replica run": "x", "replica test": "x", "replica seed": "x --from /x",
	"replica failover": "x --yes", "replica release": "x --yes", "replica delete": "x",
	"replica confirm": "x --yes", "replica verify": "x", "replica pin": "x x", "replica unpin": "x x",
	"site token": "x", "site pair": "x --token x", "site list": "", "site show": "x", "site set": "x --keep 1",
	"site remove":  "x",
	"token create": "x --role viewer", "token endpoint": "", "token list": "", "token revoke": "x",
}

// jsonResults holds the results of the commands that are not run, because they need a real node or
// change the machine.
var jsonResults = map[string]any{
	"image import":     sample[diskfile.ImportResult](),
	"image export":     sample[api.Image](),
	"profile list":     sample[[]profile.Profile](),
	"cluster restore":  sample[api.Saved](),
	"update start":     sample[api.ClusterUpdate](),
	"system status":    sample[slot.Status](),
	"system rollback":  sample[slot.Status](),
	"system update":    sample[slot.Manifest](),
	"system bundle":    sample[slot.Manifest](),
	"system configure": sample[firstboot.Report](),

	"image hook --test": sample[api.HookTest](),
	"node fence --test": sample[api.FenceTest](),
}

// withoutJSON matches the commands that print no JSON, or only the confirmation that others share.
var withoutJSON = regexp.MustCompile(`^(help|completion|profile (set|remove)|support bundle|` +
	`system (agent|confirm|console|convert|files|install|keep|network|reboot|run|san))\b`)

func TestEveryCommandHasJSONFields(t *testing.T) {
	list, err := os.ReadFile("testdata/lunarctl.txt")
	must(t, err)
	commands := regexp.MustCompile(`(?m)^lunarctl((?: [a-z][\w-]*)+)$`).FindAllStringSubmatch(string(list), -1)
	for _, m := range commands {
		name := strings.TrimSpace(m[1])
		isNoun := slices.ContainsFunc(commands, func(other []string) bool { return strings.HasPrefix(other[0], m[0]+" ") })
		if _, runs := jsonArguments[name]; !runs && !isNoun && jsonResults[name] == nil && !withoutJSON.MatchString(name) {
			t.Errorf("add %q to jsonArguments", name)
		}
	}
}

// sampleNode answers every route with a value of its response type in which no field is empty.
func sampleNode(t *testing.T) http.Handler {
	saved, err := json.Marshal(sample[api.Saved]())
	must(t, err)
	mux := http.NewServeMux()
	for _, r := range newServer(t).Routes() {
		mux.HandleFunc(r.Pattern, func(w http.ResponseWriter, _ *http.Request) {
			if r.Response.Type == nil { // a saved database of one byte, which other callers ignore
				w.Header().Set(api.SavedHeader, string(saved))
				fmt.Fprint(w, "x")
				return
			}
			value := sampleOf(r.Response.Type).Interface()
			if step, ok := value.(api.RepairStep); ok {
				value = api.RepairStep{Result: step.Result}
			}
			if stopped, ok := value.(api.Stopped); ok {
				stopped.Notes = nil // a note fails the command
				value = stopped
			}
			if version, ok := value.(api.Version); ok {
				version.Features = api.Features()
				value = version
			}
			json.NewEncoder(w).Encode(value)
		})
	}
	return mux
}

// jsonFields lists the path and type of each field that a command prints with --json.
func (p programRunner) jsonFields(t *testing.T) (entries []string) {
	p.serve(t, sampleNode(t))
	add := func(command, output string) {
		var value any
		if err := json.NewDecoder(strings.NewReader(output)).Decode(&value); err != nil {
			t.Errorf("%s: %v in %q", command, err, output)
			return
		}
		entries = append(entries, jsonPaths(command+": ", value)...)
	}
	for _, command := range slices.Sorted(maps.Keys(jsonArguments)) {
		stdout, stderr, code := p.run(t, "lunarctl --json "+command+" "+jsonArguments[command])
		// Their samples have left an image out, missed a folder, and failed a test or a verification.
		failing := []string{"backup run", "backup points", "backup destination test", "replica verify", "image recover"}
		if code != 0 && !slices.Contains(failing, command) {
			t.Errorf("%s: exit code %d: %s", command, code, stderr)
			continue
		}
		add(command, stdout)
	}
	for command, result := range jsonResults {
		text, err := json.Marshal(result)
		must(t, err)
		add(command, string(text))
	}
	_, stderr, _ := p.run(t, "lunarctl --json volume list --socket none")
	add("any error", stderr)
	// Only a program that was built with -buildvcs knows its commit. The node's has the same type, and is listed.
	return slices.DeleteFunc(entries, func(entry string) bool { return entry == "version: .client.commit string" })
}

func jsonPaths(path string, value any) (entries []string) {
	switch value := value.(type) {
	case map[string]any:
		for key, field := range value {
			entries = append(entries, jsonPaths(path+"."+key, field)...)
		}
	case []any:
		for _, element := range value {
			entries = append(entries, jsonPaths(path+"[]", element)...)
		}
	case float64:
		return []string{path + " number"}
	default:
		return []string{fmt.Sprintf("%s %T", path, value)}
	}
	return entries
}
