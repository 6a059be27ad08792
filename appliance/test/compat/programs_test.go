package compat

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

// runLimit bounds one run of a program.
const runLimit = time.Minute

// programRunner runs lunarctl and lunard in a temporary folder, which also holds lunarctl's socket.
type programRunner struct{ bin, dir string }

func TestPrograms(t *testing.T) {
	bin := os.Getenv("LUNAR_BIN")
	if bin == "" {
		bin = t.TempDir()
		goCommand(t, "build", "-ldflags=-s -w", "-o", bin, "./appliance/cmd/...")
	}
	bin, err := filepath.Abs(bin)
	must(t, err)
	for name, list := range map[string]func(programRunner, *testing.T) []string{
		"lunarctl":   programRunner.commands,
		"lunard":     programRunner.daemonFlags,
		"json":       programRunner.jsonFields,
		"exit-codes": programRunner.exitCodes,
	} {
		t.Run(name, func(t *testing.T) {
			dir, err := os.MkdirTemp("", "compat") // t.TempDir may be too long for a socket
			must(t, err)
			t.Cleanup(func() { os.RemoveAll(dir) })
			checkList(t, name, list(programRunner{bin, dir}, t))
		})
	}
}

func goCommand(t *testing.T, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "go", args...)
	cmd.Dir, cmd.Stderr = repository, t.Output()
	out, err := cmd.Output()
	must(t, err)
	return string(out)
}

// run runs a command line. Standard input has one line, for the commands that read a secret.
func (p programRunner) run(t *testing.T, line string) (stdout, stderr string, code int) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), runLimit)
	defer cancel()
	args := shellWord.FindAllString(line, -1)
	for i := range args {
		args[i] = strings.Trim(args[i], "'")
	}
	cmd := exec.CommandContext(ctx, filepath.Join(p.bin, args[0]), args[1:]...)
	var out, messages strings.Builder
	cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader("a long secret\n"), &out, &messages
	cmd.Dir, cmd.Env = p.dir, []string{"LUNAR_SOCKET=" + p.socket(), "GORACE=atexit_sleep_ms=0"}
	if err := cmd.Run(); !errors.As(err, new(*exec.ExitError)) {
		must(t, err)
	}
	return out.String(), messages.String(), cmd.ProcessState.ExitCode()
}

func (p programRunner) socket() string { return filepath.Join(p.dir, "socket") }

// serve answers lunarctl's requests with h until the test ends.
func (p programRunner) serve(t *testing.T, h http.Handler) {
	l, err := net.Listen("unix", p.socket())
	must(t, err)
	s := &httptest.Server{Listener: l, Config: &http.Server{Handler: h}}
	s.Start()
	t.Cleanup(s.Close)
}

var (
	shellWord      = regexp.MustCompile(`'[^']*'|\S+`)
	commandLine    = regexp.MustCompile(`(?m)^  ([a-z][\w-]*) `)
	flagLine       = regexp.MustCompile(`(?m)^  (?:(-\w), |    )(--[\w-]+)( \w+)?`)
	daemonFlagLine = regexp.MustCompile(`(?m)^  (-[\w-]+)( \S+)?`)
	unitCommand    = regexp.MustCompile(`(?m)^Exec.*/(lunarctl system [a-z-]+)`)
)

// commands lists lunarctl's commands, aliases and flags. The help hides the commands that only
// systemd runs, so the units name those.
func (p programRunner) commands(t *testing.T) []string {
	entries := p.commandsBelow(t, "lunarctl")
	for _, path := range unitFiles(t) {
		text, err := os.ReadFile(path)
		must(t, err)
		for _, m := range unitCommand.FindAllStringSubmatch(string(text), -1) {
			entries = append(entries, p.commandsBelow(t, m[1])...)
		}
	}
	return entries
}

// helpText is what --help prints.
type helpText string

func (h helpText) section(title string) string {
	_, rest, _ := strings.Cut(string(h), "\n"+title+":\n")
	text, _, _ := strings.Cut(rest, "\n\n")
	return text
}

// walkHelp calls visit for a command and all commands that the help lists below it.
func (p programRunner) walkHelp(t *testing.T, command string, visit func(command string, help helpText)) {
	stdout, _, _ := p.run(t, command+" --help")
	help := helpText(stdout)
	if !strings.Contains(help.section("Usage")+" ", command+" ") {
		return // an unknown command prints its parent's help
	}
	visit(command, help)
	for _, m := range commandLine.FindAllStringSubmatch(help.section("Available Commands"), -1) {
		p.walkHelp(t, command+" "+m[1], visit)
	}
}

func (p programRunner) commandsBelow(t *testing.T, top string) (entries []string) {
	p.walkHelp(t, top, func(command string, help helpText) {
		entries = append(entries, command)
		for _, alias := range strings.Split(help.section("Aliases"), ", ")[1:] {
			entries = append(entries, command+" (alias "+alias+")")
		}
		for _, m := range flagLine.FindAllStringSubmatch(help.section("Flags"), -1) {
			if m[2] == "--help" {
				continue
			}
			entries = append(entries, command+" "+flagEntry(m[2], m[3]))
			if m[1] != "" {
				entries = append(entries, command+" "+m[1]+" (for "+m[2]+")")
			}
		}
	})
	return entries
}

func (p programRunner) daemonFlags(t *testing.T) (entries []string) {
	stdout, stderr, _ := p.run(t, "lunard --help")
	for _, m := range daemonFlagLine.FindAllStringSubmatch(cmp.Or(stderr, stdout), -1) {
		entries = append(entries, "lunard -"+flagEntry(m[1], m[2]))
	}
	return entries
}

// flagEntry records whether a flag takes a value, but not what the help calls it.
func flagEntry(name, value string) string {
	if value == "" {
		return name
	}
	return name + " VALUE"
}

func (p programRunner) exitCodes(t *testing.T) (entries []string) {
	mux := http.NewServeMux()
	answer := func(pattern string, status int, body string) {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, _ *http.Request) { http.Error(w, body, status) })
	}
	answer("/v1/volumes", http.StatusOK, `[]`)
	answer("/v1/status", http.StatusOK, `{"health":"critical"}`)
	answer("/v1/cluster/validate", http.StatusOK, `{"checks":[{"outcome":"FAILURE"}]}`)
	answer("/", http.StatusNotFound, `{"code":"not-found","message":"no such object"}`)
	p.serve(t, mux)
	must(t, os.WriteFile(filepath.Join(p.dir, "good"), []byte("node.name = 'n1'\n"), 0o600))
	must(t, os.WriteFile(filepath.Join(p.dir, "bad"), []byte("= =\n"), 0o600))
	for situation, line := range map[string]string{
		"success":                      "lunarctl volume list",
		"help":                         "lunarctl --help",
		"refused by the node":          "lunarctl volume show V",
		"deleted already":              "lunarctl target delete T",
		"critical status":              "lunarctl status",
		"failed validation":            "lunarctl cluster validate",
		"unknown command":              "lunarctl nonsense",
		"unknown flag":                 "lunarctl status --nonsense",
		"missing argument":             "lunarctl volume show",
		"unreachable node":             "lunarctl volume list --socket none",
		"version without a node":       "lunarctl version --socket none",
		"version":                      "lunard --version",
		"wrong usage":                  "lunard --check --nonsense",
		"check of valid configuration": "lunard --check --config good",
		"check of wrong configuration": "lunard --check --config bad",
		"wrong configuration":          "lunard --config bad",
	} {
		_, _, code := p.run(t, line)
		entries = append(entries, fmt.Sprintf("%s %d: %s", strings.Fields(line)[0], code, situation))
	}
	return entries
}
