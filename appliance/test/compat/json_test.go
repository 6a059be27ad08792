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

// jsonArguments holds the arguments for the commands whose first example cannot run against sampleNode, or prints
// other fields than the recorded ones. All other commands are run as their first example.
var jsonArguments = map[string]string{
	"top": "--once", "trace heartbeat": "--for 1ms",
	"cluster save": "saved --unencrypted", "cluster shutdown": "", "node network apply": "x x",
	"host chap": "x --remove", "host-group chap": "x --remove", "target chap": "x --remove",
	"host unmap": "x x", "host-group unmap": "x x", "target unmap": "x 1",
	"image move": "x/x y --no-wait", "volume drain": "x --no-wait", "volume mirror verify": "x --no-wait",
	"image hook": "x/x", "node fence": "x", "volume approve": "x --yes", "update resume": "",
	"backup restore": "x/x --from /x", "backup destination add": "x x:/x", "site pair": "x --token x",
	"replica failover": "x --yes", "replica release": "x --yes", "replica confirm": "x --yes",
	"token endpoint": "", "target show": "x", "target offer": "x --all",
	"host show": "x", "host instructions": "x", "host-group show": "x", "host-group instructions": "x",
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

// TestEverySystemCommandHasJSONFields covers the commands that jsonCommands leaves out.
func TestEverySystemCommandHasJSONFields(t *testing.T) {
	list, err := os.ReadFile("testdata/lunarctl.txt")
	must(t, err)
	for _, m := range regexp.MustCompile(`(?m)^lunarctl (system(?: [a-z][\w-]*)+)$`).FindAllStringSubmatch(string(list), -1) {
		if jsonResults[m[1]] == nil && !withoutJSON.MatchString(m[1]) {
			t.Errorf("add %q with the type that it prints to jsonResults, or to withoutJSON, in json_test.go", m[1])
		}
	}
}

// jsonCommands returns the arguments for each command that is run. The system commands would change this machine.
func (p programRunner) jsonCommands(t *testing.T) map[string]string {
	commands := map[string]string{}
	p.walkHelp(t, "lunarctl", func(command string, help helpText) {
		name := strings.TrimPrefix(command, "lunarctl ")
		if help.section("Available Commands") != "" || jsonResults[name] != nil || withoutJSON.MatchString(name) ||
			strings.HasPrefix(name, "system ") {
			return
		}
		// The call ends at a pipe, a redirection or a comment.
		example := regexp.MustCompile(command + `([^|<>#\n]*)`).FindStringSubmatch(help.section("Examples"))
		if example == nil {
			t.Errorf("%s has no example", command)
			return
		}
		commands[name] = example[1]
	})
	maps.Copy(commands, jsonArguments)
	return commands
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
	commands := p.jsonCommands(t)
	for _, command := range slices.Sorted(maps.Keys(commands)) {
		stdout, stderr, code := p.run(t, "lunarctl --json "+command+" "+commands[command])
		// Their samples have left an image out, missed a folder, and failed a test or a verification.
		failing := []string{"backup run", "backup points", "backup destination test", "replica verify", "image recover"}
		if code != 0 && !slices.Contains(failing, command) {
			t.Errorf("%s %s: exit code %d: %s"+
				"Add the row %[1]q: \"ARGUMENTS\" to jsonArguments in json_test.go, with arguments that need no file, "+
				"no confirmation and no wait. The node names every object x.", command, commands[command], code, stderr)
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
