package clusterops

import (
	"fmt"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/members"
)

// MaintenanceWindow is how long after a drain a node may be down without an alert. The limit keeps a forgotten
// node from hiding the loss of redundancy.
const MaintenanceWindow = 24 * time.Hour

// inMaintenance reports whether a drain at that time is recent. The time is from another node's clock.
func inMaintenance(drained time.Time) bool { return time.Since(drained).Abs() < MaintenanceWindow }

// quorumAdvice warns if the next failure would end the quorum, unless only planned maintenance is the cause.
func quorumAdvice(c *api.Cluster) []string {
	if c.Living == c.Voters || c.Living != c.Voters/2+1 {
		return nil
	}
	var down []string
	planned := true
	for i := range c.Nodes {
		if n := &c.Nodes[i]; n.Vote == string(members.RaftVoter) && !n.Answers {
			down = append(down, n.Name)
			planned = planned && n.Maintenance
		}
	}
	if planned {
		return nil
	}
	verb := "is"
	if len(down) > 1 {
		verb = "are"
	}
	return []string{fmt.Sprintf("Quorum at risk: %s %s down. One more failure stops all I/O.", strings.Join(down, " and "), verb)}
}
