package mirror

import (
	"fmt"

	"lunar/appliance/test/lab"
)

// runManualCommands has the commands of the manual's page, on the server without a copy.
func (s *testCluster) runManualCommands() {
	const name = lab.ClusterVolume
	primary, secondary := s.roles()
	third := s.third()
	s.Check(third.Script(s.Ctx,
		"volume mirror limit "+name+" 200MiB",
		"schedule create compare verify-mirror "+name+" --when monthly",
		"schedule run compare",
		"volume mirror remove "+name+" "+secondary.Name))
	s.AwaitOutput(third, "status", "only one (current )?copy")
	add := fmt.Sprintf("volume mirror add %s %s:%s", name, secondary.Name, s.diskOf(secondary).Path)
	s.AwaitOutput(third, add, "--force")
	s.Check(third.Script(s.Ctx, add+" --force"))
	s.AwaitOutput(third, "volume show "+name, secondary.Name+".*resync")
	s.awaitWhole()
	s.Check(third.Script(s.Ctx, "volume mirror verify "+name))
	s.AwaitOutput(third, "volume show "+name, primary.Name+".*current")
}
