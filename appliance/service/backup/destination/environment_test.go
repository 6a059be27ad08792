package destination

import (
	"os/exec"
	"slices"
	"strings"
	"testing"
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
	}
}

// No shell sets a variable by these lines, so they have only one meaning.
func TestVariablesThatNoShellReads(t *testing.T) {
	for line, want := range map[string]string{
		`P=north gate`: "P=north gate", `P = north`: "P=north", `export P = "north"`: "P=north",
	} {
		if got, err := parseVariables(line); !slices.Equal(got, []string{want}) {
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
		_, err := parseVariables("BASE=x\n" + line)
		if err == nil || !strings.HasPrefix(err.Error(), "line 2 ") || strings.Contains(err.Error(), "north") {
			t.Errorf("%s: %v", line, err)
		}
	}
}
