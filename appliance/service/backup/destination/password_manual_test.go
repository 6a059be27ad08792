package destination

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
)

// The manual's command for a restore without Lunar must give qemu-img the password that Lunar has used.
func TestManualExtractsThePassword(t *testing.T) {
	page, err := os.ReadFile("../../../docs/restore.md")
	must(t, err)
	command := regexp.MustCompile(`(?s)\(umask 077;.*?>password\)`).Find(page)
	script := strings.Replace(string(command), "/etc/lunar/offsite.env", "env", 1)
	const name = passwordVariable
	texts := []string{
		name + "='north-7712'\n", name + "=north-7712", name + `="north's"`, name + `='a$b \n "c" ; #'`,
		"\ufeff" + name + "='nörd-à'\r\n", "  export " + name + " = 'north'  # in the safe \r\n", name + "=nordà \t\n",
		name + "='north' # it's 'x'", "#" + name + "=a\n" + name + "=b\n" + name + "_OLD=c\n",
	}
	for value := range doubtfulPasswords {
		texts = append(texts, name+"="+value+"\n")
	}
	for _, text := range texts {
		dir := t.TempDir()
		must(t, os.WriteFile(dir+"/env", []byte(text), 0o600))
		want, err := passwordOf(Options{EnvFile: dir + "/env"})
		must(t, err)
		shell := exec.CommandContext(t.Context(), "sh", "-c", script+"; cat password")
		shell.Dir = dir
		if got, err := shell.CombinedOutput(); err != nil || string(got) != want {
			t.Errorf("%q: %q, %v; want %q", text, got, err, want)
		}
	}
}
