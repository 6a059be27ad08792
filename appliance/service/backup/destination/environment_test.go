package destination

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestVariablesAreThoseOfAShell(t *testing.T) {
	for _, line := range []string{
		`P=north#gate`, `P=#gate`, `P=gate$`, `P=a=b,c:d/e@f%+*?!^[]{}~`, `P=`, `P='$a \n "b" ; #' # why`,
		`export P="it's 5$ \d ; # (x) ~"  # why`, "\tP=nörd  ",
	} {
		want, err := exec.CommandContext(t.Context(), "sh", "-c", line+"\nprintf P=%s \"$P\"").Output()
		if got, refused := parseVariables(line); err != nil || !slices.Equal(got, []string{string(want)}) {
			t.Errorf("%s: %q, %v; a shell has %q, %v", line, got, refused, want, err)
		}
		if ambiguousLines(line) != nil {
			t.Errorf("%s is called ambiguous", line)
		}
	}
}

// No shell sets a variable by these lines, so they have only one meaning.
func TestVariablesThatNoShellReads(t *testing.T) {
	for line, want := range map[string]string{
		`P=north gate`: "P=north gate", `P = north`: "P=north", `export P = "north"`: "P=north",
	} {
		if got, err := parseVariables(line); !slices.Equal(got, []string{want}) || ambiguousLines(line) != nil {
			t.Errorf("%s: %q, %v", line, got, err)
		}
	}
}

func TestVariablesWithTwoMeanings(t *testing.T) {
	for _, line := range []string{
		`P="north\$gate"`, `export P='north'\''s gate'`, `P=northgate  # comment`, `P=${BASE}north`, `P=$(cat north)`,
		"P=`cat north`", "P=\"`cat north`\"", `P="$north"`, `P="north$$"`, `P=north$1`, `P="north\\"`, `P="north\"s"`,
		`P=north\`, `P=north\ gate`, `P="north"gate`, `P="north""gate"`, `P='north' # it's 'x'`, `P="north`,
		`P=north;`, `P=north; export P`, `P=north&gate`, `P=north|gate`, `P=north>gate`, `P=~/north`, `P=a:~/north`,
		`P=north Q=gate`, `export P=north gate`, `export P= north`, `P= # north`, `P=$'north'`, `P=(north)`,
	} {
		text := "BASE=x\n" + line
		if _, err := parseVariables(text); err != nil || !slices.Equal(ambiguousLines(text), []string{"2"}) {
			t.Errorf("%s: lines %v, %v", line, ambiguousLines(text), err)
		}
	}
}

// Release 5f3984c takes these values literally, and repositories have them as passwords.
func TestVariablesStayLiteral(t *testing.T) {
	dir := t.TempDir()
	script := "#!/bin/sh\n[ \"$P\" = \"$(cat right)\" ] && echo []\n"
	must(t, os.WriteFile(dir+"/restic", []byte(script), 0o700))
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	o := Options{Location: "restic:/repo", EnvFile: dir + "/env", Home: dir, Timeout: time.Hour}
	for _, value := range []string{"north$gate", "north;gate", "north's", "north # gate"} {
		must(t, os.WriteFile(o.EnvFile, []byte("A=$b\n# c\nP="+value), 0o600))
		s, err := Open(t.Context(), o)
		must(t, err)
		must(t, os.WriteFile(dir+"/right", []byte(value), 0o600))
		must(t, Try(t.Context(), s, ""))
		must(t, os.WriteFile(dir+"/right", []byte("other"), 0o600))
		err = Try(t.Context(), s, "")
		if err == nil || !strings.Contains(err.Error(), "lines 1, 3 of "+o.EnvFile) ||
			strings.Contains(err.Error(), "north") {
			t.Errorf("%s: %v", value, err)
		}
		s.Close()
	}
}

func TestRcloneIgnoresLogSettings(t *testing.T) {
	if checkInstalled("rclone") != nil {
		t.Skip("needs rclone: make suite NAME=backup")
	}
	o := Options{Location: "rclone:" + t.TempDir(), Home: t.TempDir(), EnvFile: filepath.Join(t.TempDir(), "env")}
	o.Timeout = time.Minute
	settings := "RCLONE_LOG_LEVEL=INFO\nRCLONE_VERBOSE=1\nRCLONE_PROGRESS=true\nRCLONE_STATS=1ms\n"
	if err := os.WriteFile(o.EnvFile, []byte(settings), 0o600); err != nil {
		t.Fatal(err)
	}
	env, err := environment(o)
	if err != nil || !slices.Contains(env, "RCLONE_S3_NO_CHECK_BUCKET=true") {
		t.Fatalf("the environment is %q, %v", env, err)
	}
	out, err := (&helperProgram{name: "rclone", env: env, options: o}).output(t.Context(), "cat", "-q", o.EnvFile)
	if err != nil || string(out) != settings {
		t.Errorf("rclone has printed %q, %v", out, err)
	}
}
