package mirror

import (
	"fmt"
	"regexp"
	"strings"

	"lunar/appliance/test/lab"
)

// awaitOutput waits until lunarctl prints a text, whatever its exit code.
func (s *testCluster) awaitOutput(n *lab.ClusterNode, command, pattern string) {
	s.t.Helper()
	s.await("the output of "+command, func() error {
		out, err := n.Ctl(s.ctx, strings.Fields(command)...)
		if text := fmt.Sprint(out, err); !regexp.MustCompile(pattern).MatchString(text) {
			return fmt.Errorf("no match for %q in: %s", pattern, text)
		}
		s.logf("lunarctl %s\n%s", command, out)
		return nil
	})
}

// runManualCommands has the commands of the manual's page, on the server without a copy.
func (s *testCluster) runManualCommands() {
	const name = lab.ClusterVolume
	primary, secondary := s.roles()
	third := s.third()
	s.check(third.Script(s.ctx,
		"volume mirror limit "+name+" 200MiB",
		"schedule create compare verify-mirror "+name+" --when monthly",
		"schedule run compare",
		"volume mirror remove "+name+" "+secondary.Name))
	s.awaitOutput(third, "status", "only one (current )?copy")
	add := fmt.Sprintf("volume mirror add %s %s:%s", name, secondary.Name, s.diskOf(secondary).Path)
	s.awaitOutput(third, add, "--force")
	s.check(third.Script(s.ctx, add+" --force"))
	s.awaitOutput(third, "volume show "+name, secondary.Name+".*resync")
	s.awaitWhole()
	s.check(third.Script(s.ctx, "volume mirror verify "+name))
	s.awaitOutput(third, "volume show "+name, primary.Name+".*current")
}
